package main

import (
	"context"
	"time"

	pb "github.com/kubemq-io/protobuf/go"
	"github.com/redis/go-redis/v9"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// The default is eight times as large, which slows a process with a thousand connections.
const redisBufferBytes = 4096

// dialKubeMQ returns the generated gRPC client, on a connection of its own.
func dialKubeMQ() pb.KubemqClient {
	plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
	connection := pb.NewKubemqClient(checked(grpc.NewClient(*address, plaintext, grpc.WithNoProxy())))
	checked(connection.Ping(context.Background(), &pb.Empty{}))
	return connection
}

// dialRedis returns a client with one connection.
func dialRedis() *redis.Client {
	connection := redis.NewClient(&redis.Options{Addr: *address, PoolSize: 1, ReadTimeout: time.Minute,
		ReadBufferSize: redisBufferBytes, WriteBufferSize: redisBufferBytes})
	must(connection.Ping(context.Background()).Err())
	return connection
}

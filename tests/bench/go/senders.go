package main

import (
	"context"
	"log"

	pb "github.com/kubemq-io/protobuf/go"
	"github.com/redis/go-redis/v9"
)

// senders opens -connections, each of which sends one message at a time.
func senders(m *meter) {
	connect := forSystem(map[string]func(body []byte) func(){
		"kubemq":   kubeMQSender,
		"redis":    redisSender,
		"rabbitmq": rabbitMQSender,
	})
	body := randomBody()

	var sends []func()
	for range *connections {
		sends = append(sends, connect(body))
	}

	for _, send := range sends {
		repeat(func() {
			send()
			m.messages.Add(1)
		})
	}
}

func kubeMQSender(body []byte) func() {
	connection := dialKubeMQ()
	message := &pb.QueueMessage{ClientID: "sender", Channel: *queue, Body: body}
	if *work == "unary-senders" {
		return func() { mustBeStored(checked(connection.SendQueueMessage(context.Background(), message))) }
	}

	stream := checked(connection.QueuesUpstream(context.Background()))
	return func() {
		must(stream.Send(&pb.QueuesUpstreamRequest{RequestID: "send", Messages: []*pb.QueueMessage{message}}))
		mustBeStored(checked(stream.Recv()).Results[0])
	}
}

func mustBeStored(result *pb.SendQueueMessageResult) {
	if result.IsError {
		log.Fatal(result.Error)
	}
}

func redisSender(body []byte) func() {
	connection := dialRedis()
	message := &redis.XAddArgs{Stream: *queue, Values: []any{"body", body}}
	return func() { must(connection.XAdd(context.Background(), message).Err()) }
}

func rabbitMQSender(body []byte) func() {
	connection := connectRabbitMQ()
	bodies := [][]byte{body}
	return func() { connection.publish(bodies) }
}

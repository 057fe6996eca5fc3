package main

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

// redisStreams is go-redis, which needs a connection for each command in flight.
type redisStreams struct {
	pool *redis.Client
}

func connectRedis() client {
	pool := redis.NewClient(&redis.Options{Addr: *address, PoolSize: *inFlight + 1, ReadTimeout: time.Minute})
	must(pool.XGroupCreateMkStream(context.Background(), *queue, *queue, "0").Err())
	return redisStreams{pool}
}

func (r redisStreams) publish(body []byte) {
	must(r.pool.XAdd(context.Background(), &redis.XAddArgs{Stream: *queue, Values: []any{"body", body}}).Err())
}

// One round trip settles the previous batch and requests the next.
func (r redisStreams) consume(received func(body []byte)) {
	ctx := context.Background()
	request := &redis.XReadGroupArgs{Group: *queue, Consumer: "one", Streams: []string{*queue, ">"}, Count: int64(fetchSize())}

	var ids []string
	for {
		pipeline := r.pool.Pipeline()
		if len(ids) > 0 {
			pipeline.XAck(ctx, *queue, *queue, ids...)
			pipeline.XDel(ctx, *queue, ids...)
		}
		read := pipeline.XReadGroup(ctx, request)
		_, err := pipeline.Exec(ctx)
		must(err)

		ids = nil
		for _, message := range read.Val()[0].Messages {
			ids = append(ids, message.ID)
			received([]byte(message.Values["body"].(string)))
		}
	}
}

package main

import (
	"context"
	"time"

	"github.com/hibiken/asynq"
)

// With asynq's default of a second, a worker that once finds the queue empty would miss most of a run.
const asynqPollInterval = 10 * time.Millisecond

// asynqTasks is asynq's client, which enqueues one task at a time on each connection.
type asynqTasks struct {
	client *asynq.Client
}

func asynqRedis(connections int) asynq.RedisClientOpt {
	return asynq.RedisClientOpt{Addr: *address, PoolSize: connections, ReadTimeout: time.Minute}
}

func connectAsynq() client {
	return asynqTasks{asynq.NewClient(asynqRedis(*inFlight))}
}

func (a asynqTasks) publish(bodies [][]byte) {
	for _, body := range bodies {
		checked(a.client.Enqueue(asynq.NewTask("job", body), asynq.Queue(*queue)))
	}
}

func (asynqTasks) consume(received func(body []byte)) {
	startAsynqServer(fetchSize(), received)
	select {}
}

// A server dequeues one task at a time, and waits for a flush each time. With a server for each worker, they share it.
func startAsynqWorker(_ string, received func()) {
	startAsynqServer(1, func([]byte) { received() })
}

func startAsynqServer(workers int, received func(body []byte)) {
	// One more connection is for the server's heartbeats.
	server := asynq.NewServer(asynqRedis(workers+1), asynq.Config{
		Concurrency:       workers,
		Queues:            map[string]int{*queue: 1},
		TaskCheckInterval: asynqPollInterval,
		LogLevel:          asynq.WarnLevel,
	})

	must(server.Start(asynq.HandlerFunc(func(_ context.Context, task *asynq.Task) error {
		received(task.Payload())
		return nil
	})))
}

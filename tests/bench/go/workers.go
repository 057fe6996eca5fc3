package main

import (
	"context"
	"fmt"
	"log"

	pb "github.com/kubemq-io/protobuf/go"
)

// workers opens -connections, each of which takes and acknowledges one message at a time from the same queue.
func workers(m *meter) {
	start := forSystem(map[string]func(name string, received func()){
		"kubemq":   startKubeMQWorker,
		"redis":    startRedisWorker,
		"asynq":    startAsynqWorker,
		"rabbitmq": startRabbitMQWorker,
	})
	broker := forSystem(clients)()
	window := newWindow(m, 1)

	for i := range *connections {
		start(fmt.Sprint("worker-", i), window.countDelivery)
	}
	startPublishers(broker, window)
}

func startKubeMQWorker(name string, received func()) {
	startKubeMQJobs(name, func(*pb.QueueMessage) {}, received)
}

// startKubeMQJobs starts a worker that calls run for each message, acknowledges it, and then calls acknowledged.
func startKubeMQJobs(name string, run func(*pb.QueueMessage), acknowledged func()) {
	stream := checked(dialKubeMQ().QueuesDownstream(context.Background()))
	poll := &pb.QueuesDownstreamRequest{RequestID: "poll", RequestTypeData: pb.QueuesDownstreamRequestType_Get,
		ClientID: name, Channel: *queue, MaxItems: 1, WaitTimeout: 30_000}

	repeat(func() {
		must(stream.Send(poll))
		response := checked(stream.Recv())
		if response.IsError {
			log.Fatal(response.Error)
		}

		if len(response.Messages) > 0 {
			run(response.Messages[0])
			must(stream.Send(&pb.QueuesDownstreamRequest{RequestID: "ack", RequestTypeData: pb.QueuesDownstreamRequestType_AckAll,
				RefTransactionId: response.TransactionId}))
			acknowledged()
		}
	})
}

func startRedisWorker(name string, received func()) {
	go readGroup(dialRedis(), name, 1, func(string) { received() })
}

func startRabbitMQWorker(name string, received func()) {
	deliveries := subscribeToRabbitMQ(name, 1)
	go acknowledgeDeliveries(deliveries, 1, func([]byte) { received() })
}

package main

import (
	"context"
	"log"
	"net/netip"

	"github.com/kubemq-io/kubemq-go/queues_stream"
)

// kubeMQ is the unmodified kubemq-go v1 SDK.
type kubeMQ struct {
	producer *queues_stream.QueuesStreamClient
}

func connectKubeMQ() client {
	return kubeMQ{newStreamClient()}
}

func newStreamClient() *queues_stream.QueuesStreamClient {
	server, err := netip.ParseAddrPort(*address)
	must(err)

	streams, err := queues_stream.NewQueuesStreamClient(context.Background(),
		queues_stream.WithAddress(server.Addr().String(), int(server.Port())), queues_stream.WithClientId("go-load"))
	must(err)
	return streams
}

func (k kubeMQ) publish(bodies [][]byte) {
	messages := make([]*queues_stream.QueueMessage, len(bodies))
	for i, body := range bodies {
		messages[i] = queues_stream.NewQueueMessage().SetChannel(*queue).SetBody(body)
		if *keys > 0 {
			messages[i].AddTag(tenantTag, nextTenant())
		}
	}

	sent, err := k.producer.Send(context.Background(), messages...)
	must(err)
	for _, result := range sent.Results {
		if result.IsError {
			log.Fatal(result.Error)
		}
	}
}

// With two consumers, one is served while the other's acknowledgement is stored.
func (kubeMQ) consume(received func(body []byte)) {
	go poll(received)
	poll(received)
}

func poll(received func(body []byte)) {
	consumer := newStreamClient()
	for {
		request := queues_stream.NewPollRequest().SetChannel(*queue).SetMaxItems(fetchSize()).SetWaitTimeout(1000)
		response, err := consumer.Poll(context.Background(), request)
		must(err)
		if len(response.Messages) == 0 {
			continue
		}

		must(response.AckAll())
		for _, message := range response.Messages {
			received(message.Body)
		}
		// The SDK would keep the messages forever.
		clear(response.Messages)
	}
}

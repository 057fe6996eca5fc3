package main

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// jetStream is nats.go with a work-queue stream and a pull consumer.
type jetStream struct {
	producer jetstream.JetStream
}

func connectNATS() client {
	producer := newJetStream()
	config := jetstream.StreamConfig{Name: *queue, Subjects: []string{*queue}, Retention: jetstream.WorkQueuePolicy}
	_, err := producer.CreateStream(context.Background(), config)
	must(err)
	return jetStream{producer}
}

func newJetStream() jetstream.JetStream {
	connection, err := nats.Connect(*address)
	must(err)

	streams, err := jetstream.New(connection, jetstream.WithDefaultTimeout(time.Minute))
	must(err)
	return streams
}

func (j jetStream) publish(body []byte) {
	_, err := j.producer.Publish(context.Background(), *queue, body)
	must(err)
}

func (jetStream) consume(received func(body []byte)) {
	config := jetstream.ConsumerConfig{Durable: *queue, AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: -1}
	consumer, err := newJetStream().CreateConsumer(context.Background(), *queue, config)
	must(err)
	messages, err := consumer.Messages(jetstream.PullMaxMessages(fetchSize()))
	must(err)

	for {
		message, err := messages.Next()
		must(err)
		must(message.Ack())
		received(message.Data())
	}
}

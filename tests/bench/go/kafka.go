package main

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafka is franz-go with one partition. Its consumer commits every five seconds, which is the default.
type kafka struct {
	producer *kgo.Client
}

func connectKafka() client {
	// No other client compresses the bodies, which are mostly zeros.
	producer, err := kgo.NewClient(kgo.SeedBrokers(*address), kgo.DefaultProduceTopic(*queue),
		kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()))
	must(err)

	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: *queue, NumPartitions: 1, ReplicationFactor: 1}}
	response, err := request.RequestWith(context.Background(), producer)
	must(err)
	must(kerr.ErrorForCode(response.Topics[0].ErrorCode))
	return kafka{producer}
}

func (k kafka) publish(body []byte) {
	must(k.producer.ProduceSync(context.Background(), &kgo.Record{Value: body}).FirstErr())
}

func (kafka) consume(received func(body []byte)) {
	consumer, err := kgo.NewClient(kgo.SeedBrokers(*address), kgo.ConsumerGroup(*queue), kgo.ConsumeTopics(*queue))
	must(err)

	for {
		fetches := consumer.PollFetches(context.Background())
		must(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { received(record.Value) })
	}
}

package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A new topic may not have a leader at first, and by default the client would wait seconds to ask again.
const metadataBackoff = 100 * time.Millisecond

// kafka is franz-go. Its consumer commits every five seconds, which is the default.
type kafka struct {
	producer *kgo.Client
}

func connectKafka() client {
	// No other client compresses the bodies, which are nearly identical. ProduceSync does not wait for the linger time.
	return kafka{newTopic(kgo.ProducerBatchCompression(kgo.NoCompression()))}
}

func newKafkaClient(options ...kgo.Opt) *kgo.Client {
	return checked(kgo.NewClient(append(options, kgo.SeedBrokers(*address), kgo.MetadataMinAge(metadataBackoff))...))
}

// newTopic creates the topic and returns a producer for it.
func newTopic(options ...kgo.Opt) *kgo.Client {
	producer := newKafkaClient(append(options, kgo.DefaultProduceTopic(*queue))...)

	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: *queue, NumPartitions: int32(*partitions), ReplicationFactor: 1}}
	response := checked(request.RequestWith(context.Background(), producer))
	must(kerr.ErrorForCode(response.Topics[0].ErrorCode))
	return producer
}

func (k kafka) publish(bodies [][]byte) {
	records := make([]*kgo.Record, len(bodies))
	for i, body := range bodies {
		records[i] = &kgo.Record{Value: body}
	}
	must(k.producer.ProduceSync(context.Background(), records...).FirstErr())
}

func (kafka) consume(received func(body []byte)) {
	consumer := newKafkaClient(kgo.ConsumerGroup(*queue), kgo.ConsumeTopics(*queue))
	for {
		fetches := consumer.PollFetches(context.Background())
		must(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { received(record.Value) })
	}
}

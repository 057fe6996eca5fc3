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

// kafka is franz-go with one partition. Its consumer commits every five seconds, which is the default.
type kafka struct {
	producer *kgo.Client
}

func connectKafka() client {
	// No other client compresses the bodies, which are nearly identical. ProduceSync does not wait for the linger time.
	producer, err := kgo.NewClient(kgo.SeedBrokers(*address), kgo.DefaultProduceTopic(*queue),
		kgo.MetadataMinAge(metadataBackoff), kgo.ProducerBatchCompression(kgo.NoCompression()))
	must(err)

	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: *queue, NumPartitions: 1, ReplicationFactor: 1}}
	response, err := request.RequestWith(context.Background(), producer)
	must(err)
	must(kerr.ErrorForCode(response.Topics[0].ErrorCode))
	return kafka{producer}
}

func (k kafka) publish(bodies [][]byte) {
	records := make([]*kgo.Record, len(bodies))
	for i, body := range bodies {
		records[i] = &kgo.Record{Value: body}
	}
	must(k.producer.ProduceSync(context.Background(), records...).FirstErr())
}

func (kafka) consume(received func(body []byte)) {
	consumer, err := kgo.NewClient(kgo.SeedBrokers(*address), kgo.ConsumerGroup(*queue), kgo.ConsumeTopics(*queue),
		kgo.MetadataMinAge(metadataBackoff))
	must(err)

	for {
		fetches := consumer.PollFetches(context.Background())
		must(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { received(record.Value) })
	}
}

package main

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"kubemq-tests/soak/harness"
)

func kafkaRecords(t *trial) {
	producer := newKafkaClient(t, kgo.DefaultProduceTopic(t.channel), kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer producer.Close()

	t.measure(func() {
		t.eachBatch(func(bodies [][]byte) {
			var records []*kgo.Record
			for _, body := range bodies {
				records = append(records, &kgo.Record{Value: body})
			}
			harness.Check(producer.ProduceSync(t.ctx, records...).FirstErr())
		})

		consumer := newKafkaClient(t, kgo.ConsumeTopics(t.channel))
		defer consumer.Close()

		ctx, cancel := harness.Context()
		defer cancel()
		for t.arrivals.Load() < int64(len(t.bodies)) {
			fetches := consumer.PollFetches(ctx)
			harness.Check(fetches.Err())
			fetches.EachRecord(func(record *kgo.Record) { t.arrive(record.Value) })
		}
	})
}

func newKafkaClient(t *trial, options ...kgo.Opt) *kgo.Client {
	// A new topic may not have a leader at first, and by default the client would wait seconds to ask again.
	options = append(options, kgo.MetadataMinAge(10*time.Millisecond), kgo.AllowAutoTopicCreation())
	if t.TLS != nil {
		options = append(options, kgo.DialTLSConfig(t.TLS), kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism()))
	}

	return harness.Must(kgo.NewClient(append(options, kgo.SeedBrokers(harness.Address(t.KafkaPort)))...))
}

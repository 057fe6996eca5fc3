package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand"

	pb "github.com/kubemq-io/protobuf/go"
	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	codec      = flag.String("codec", "none", "the Kafka producer's compression: none, gzip, snappy, lz4 or zstd")
	headers    = flag.Int("headers", 0, "the number of headers of a Kafka record; with any, it also has a key")
	partitions = flag.Int("partitions", 1, "the number of partitions of a Kafka topic")
	batchBytes = flag.Int("batch-bytes", 1_000_012, "the max size of a Kafka producer's batch")
	groups     = flag.Int("groups", 0, "the number of consumer groups that read a Kafka topic; with 0, one consumer has none")
)

const (
	distinctBodyBytes = 16 << 20
	maxBufferedBytes  = 8 << 20
)

var codecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
}

// produceRecords fills a new Kafka topic with -count records, or until the program exits.
func produceRecords(m *meter) {
	compression, isKnown := codecs[*codec]
	if !isKnown {
		log.Fatalf("unknown codec %q", *codec)
	}

	var template kgo.Record
	// The headers are not sorted by name, as in real records.
	for i := *headers; i > 0; i-- {
		template.Key = []byte("customer-12345")
		template.Headers = append(template.Headers, kgo.RecordHeader{Key: fmt.Sprint("header-", i), Value: []byte("0123456789abcdef")})
	}

	bodies := jsonBodies()
	producer := newTopic(kgo.ProducerBatchCompression(compression), kgo.ProducerBatchMaxBytes(int32(*batchBytes)),
		kgo.MaxBufferedRecords(max(maxBufferedBytes / *size, 1)))
	confirmed := func(_ *kgo.Record, err error) {
		must(err)
		m.messages.Add(1)
	}

	go func() {
		for i := 0; *count == 0 || i < *count; i++ {
			record := template
			record.Value = bodies[i%len(bodies)]
			producer.Produce(context.Background(), &record, confirmed)
		}
	}()
}

// consumeRecords reads an existing Kafka topic from its start.
func consumeRecords(m *meter) {
	for number := range max(*groups, 1) {
		options := []kgo.Opt{kgo.ConsumeTopics(*queue)}
		if *groups > 0 {
			options = append(options, kgo.ConsumerGroup(fmt.Sprint(*queue, "-", number)))
		}

		consumer := newKafkaClient(options...)
		repeat(func() {
			fetches := consumer.PollFetches(context.Background())
			must(fetches.Err())
			m.messages.Add(int64(fetches.NumRecords()))
		})
	}
}

// subscribeToRecords reads an existing Kafka topic from its start, through KubeMQ's API.
func subscribeToRecords(m *meter) {
	stream := checked(dialKubeMQ().SubscribeToEvents(context.Background(), &pb.Subscribe{
		SubscribeTypeData: pb.Subscribe_EventsStore, EventsStoreTypeData: pb.Subscribe_StartFromFirst,
		ClientID: "subscriber", Channel: *queue,
	}))

	repeat(func() {
		checked(stream.Recv())
		m.messages.Add(1)
	})
}

// jsonBodies returns distinct bodies that compress about as well as real events.
func jsonBodies() [][]byte {
	const order = `{"order_id":%d,"customer":"user-%d","status":"%s","amount":%d.%02d,"currency":"EUR"},`
	states := []string{"created", "paid", "packed", "shipped", "delivered", "returned"}
	random := rand.New(rand.NewSource(1))

	bodies := make([][]byte, max(distinctBodyBytes / *size, 1))
	for i := range bodies {
		for len(bodies[i]) < *size {
			bodies[i] = fmt.Appendf(bodies[i], order,
				1_000_000+i, random.Intn(50_000), states[random.Intn(len(states))], random.Intn(500), random.Intn(100))
		}
		bodies[i] = bodies[i][:*size]
	}
	return bodies
}

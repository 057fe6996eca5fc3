package main

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kubemq-tests/soak/harness"
)

// topic has one partition, on a node or on Apache Kafka.
type topic struct {
	port int
	name string
}

func (t topic) connect(options ...kgo.Opt) *kgo.Client {
	// On a busy machine, a request could time out and be sent twice.
	options = append(options, kgo.SeedBrokers(harness.Address(t.port)), kgo.RequestTimeoutOverhead(10*time.Minute))
	return harness.Must(kgo.NewClient(options...))
}

func (t topic) create(configs ...kmsg.CreateTopicsRequestTopicConfig) {
	client := t.connect()
	defer client.Close()

	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: t.name, NumPartitions: 1, ReplicationFactor: -1, Configs: configs}}

	harness.Wait(func() error {
		ctx, cancel := harness.Context()
		defer cancel()
		response, err := request.RequestWith(ctx, client)
		if err != nil {
			return err
		}

		// An attempt without a response may have created it.
		if err := kerr.ErrorForCode(response.Topics[0].ErrorCode); !errors.Is(err, kerr.TopicAlreadyExists) {
			return err
		}
		return nil
	})
}

// produce sends the records in batches of exactly this size, apart from the last.
func (t topic) produce(codec kgo.CompressionCodec, batchRecords, count int, record func(index int) *kgo.Record) {
	ctx, cancel := harness.Context()
	defer cancel()
	client := t.connect(kgo.DefaultProduceTopic(t.name), kgo.ProducerBatchCompression(codec), kgo.ManualFlushing())
	defer client.Close()

	for index := range count {
		client.Produce(ctx, record(index), func(_ *kgo.Record, err error) { harness.Check(err) })
		if (index+1)%batchRecords == 0 || index+1 == count {
			harness.Check(client.Flush(ctx))
		}
	}
}

// consume reads from the start up to an offset, and returns the bytes that arrived on the client's connections.
func (t topic) consume(end int, visit func(*kgo.Record)) int64 {
	ctx, cancel := harness.Context()
	defer cancel()

	var received atomic.Int64
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		connection, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return countingConnection{connection, &received}, nil
	}
	client := t.connect(kgo.ConsumeTopics(t.name), kgo.Dialer(dial))
	defer client.Close()

	for next := int64(0); next < int64(end); {
		fetches := client.PollFetches(ctx)
		harness.Check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			visit(record)
			next = record.Offset + 1
		})
	}
	return received.Load()
}

type countingConnection struct {
	net.Conn
	received *atomic.Int64
}

func (c countingConnection) Read(buffer []byte) (int, error) {
	size, err := c.Conn.Read(buffer)
	c.received.Add(int64(size))
	return size, err
}

package main

import (
	"bytes"
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const (
	compactedTopic = "accounts"
	accountBytes   = 200
	// Records a second.
	accountRate = 15
)

// addCompaction adds a compacted topic whose keys are overwritten and deleted, and consumers that start from offset 0.
func addCompaction(s *soak) {
	t := &topic{cluster: s.cluster, name: compactedTopic}
	config := map[string]string{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "2000"}
	harness.Wait(func() error { return t.create(compactedTopic, 1, config) })

	// It does not count as retained, because only a tenth of its bodies stay.
	channel := s.newChannel(compactedTopic, accountBytes)

	s.senders.add("compacted topic's producer", func(c session) error {
		client := t.connect(kgo.ProducerLinger(0))
		defer client.Close()

		return c.sendInTurns([]*ledger.Channel{channel}, accountRate, func(_ int, body []byte) error {
			return client.ProduceSync(c, t.keyedRecord(0, body)).FirstErr()
		})
	})

	// Tombstones expire faster than a replay may take during a fault, so these check only each record.
	s.consumers.add("compacted topic's replays", func(c session) error {
		count, err := t.readTable(c, 0, channel.NewTable())
		c.messages.Add(int64(count))

		c.sleep(replayInterval)
		return err
	})

	s.replays = append(s.replays, replay{"the compacted topic", func(*harness.Node) (int, error) {
		ctx, cancel := harness.Context()
		defer cancel()

		table := channel.NewTable()
		count, err := t.readTable(ctx, 0, table)
		if err != nil {
			return count, err
		}
		return count, table.Compacted()
	}})
}

// keyedRecord returns the record for a body. A tombstone has no value, so it carries the body in a header.
func (t *topic) keyedRecord(partition int, body []byte) *kgo.Record {
	key, isTombstone := ledger.KeyOf(body)
	record := &kgo.Record{Topic: t.name, Partition: int32(partition), Key: []byte(key)}
	if isTombstone {
		record.Headers = []kgo.RecordHeader{{Key: "body", Value: body}}
	} else {
		record.Value = body
	}
	return record
}

func (t *topic) receiveRecord(table *ledger.Table, record *kgo.Record) {
	body := record.Value
	if body == nil && len(record.Headers) > 0 {
		body = record.Headers[0].Value
	}
	harness.Check(table.Receive(uint64(record.Offset+1), body))

	if sent := t.keyedRecord(0, body); !bytes.Equal(record.Key, sent.Key) || (record.Value == nil) != (sent.Value == nil) {
		harness.Fail("%s: the record at offset %d differs from the one that was sent", t.name, record.Offset)
	}
}

// readTable reads a partition up to its last record, which compaction never removes.
func (t *topic) readTable(ctx context.Context, partition int, table *ledger.Table) (int, error) {
	start := map[int32]kgo.Offset{int32(partition): kgo.NewOffset().AtStart()}
	client := t.connect(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{t.name: start}))
	defer client.Close()

	count := 0
	for isAtEnd := false; !isAtEnd; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return count, err
		}

		fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
			for _, record := range partition.Records {
				t.receiveRecord(table, record)
				isAtEnd = record.Offset+1 >= partition.HighWatermark
			}
		})
		count += fetches.NumRecords()
	}
	return count, nil
}

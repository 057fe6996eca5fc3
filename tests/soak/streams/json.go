package main

import (
	"bytes"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"kubemq-tests/soak/harness"
)

const (
	zstdBatchRecords = 200
	customers        = 5000
	// An unbatched sender waits for each record, so there are several, and they send fewer records.
	unbatchedSenders = 8
	unbatchedDivisor = 5
)

// orders are the values of a topic.
type orders [][]byte

// measureJSON sends the same records to Apache Kafka, and to a node for each kind of sender.
func measureJSON() {
	g := newGenerator()
	all := make(orders, *records)
	for index := range all {
		all[index] = g.order()
	}
	some := all[:len(all)/unbatchedDivisor]

	// The smallest segments, so that the active and the preallocated ones count for little.
	settings := []string{packingOn, promptSnapshots, "store.segmentSize=1MiB"}
	zstdNode := startNode(settings...)
	defer zstdNode.Discard()
	plainNode := startNode(settings...)
	defer plainNode.Discard()

	zstdTopic := topic{zstdNode.KafkaPort, "zstd"}
	all.sendWithZstd(zstdTopic)
	some.sendUnbatched(topic{plainNode.KafkaPort, "unbatched"})

	apache := harness.StartApacheKafka(*kafka)
	apacheTopic := topic{apache.Port, "zstd"}
	all.sendWithZstd(apacheTopic)
	some.sendUnbatched(topic{apache.Port, "unbatched"})
	apacheNetwork := all.read(apacheTopic)
	apache.Stop()

	all.recordDisk("JSON sent with zstd", settledDisk(zstdNode), apache.DiskBytes("zstd"), 1.2)
	record(figure{
		name:    "A consumer's network, JSON sent with zstd ÷ Apache Kafka",
		value:   megabytes(all.read(zstdTopic)),
		divisor: megabytes(apacheNetwork),
		unit:    "MB",
		atMost:  1.2,
		remark:  fmt.Sprintf("sent in batches of %d records, and read once packed", zstdBatchRecords),
	})
	some.recordDisk("JSON sent unbatched and uncompressed", settledDisk(plainNode), apache.DiskBytes("unbatched"), 0.3)
}

func (o orders) record(index int) *kgo.Record {
	return &kgo.Record{Key: fmt.Appendf(nil, "customer-%d", index%customers), Value: o[index]}
}

func (o orders) sendWithZstd(t topic) {
	t.create()
	t.produce(kgo.ZstdCompression(), zstdBatchRecords, len(o), o.record)
}

func (o orders) sendUnbatched(t topic) {
	t.create()

	var senders sync.WaitGroup
	for sender := range unbatchedSenders {
		count := (len(o) - sender + unbatchedSenders - 1) / unbatchedSenders
		senders.Go(func() {
			t.produce(kgo.NoCompression(), 1, count, func(index int) *kgo.Record { return o.record(index*unbatchedSenders + sender) })
		})
	}
	senders.Wait()
}

// read checks the topic's records, and returns the bytes that the consumer received.
func (o orders) read(t topic) int64 {
	index := 0
	return t.consume(len(o), func(record *kgo.Record) {
		if record.Offset != int64(index) || !bytes.Equal(record.Value, o[index]) {
			harness.Fail("record %d has offset %d and the value %s", index, record.Offset, record.Value)
		}
		index++
	})
}

func (o orders) recordDisk(name string, ours disk, apache int64, goal float64) {
	var size int64
	for _, order := range o {
		size += int64(len(order))
	}

	record(figure{
		name:    "Disk, " + name + " ÷ Apache Kafka",
		value:   megabytes(ours.data),
		divisor: megabytes(apache),
		unit:    "MB",
		atMost:  goal,
		remark: fmt.Sprintf("%s MB of JSON; log, snapshot and index ÷ the partition's directory; with preallocated space and reserves: %s MB",
			number(megabytes(size)), number(megabytes(ours.directory))),
	})
}

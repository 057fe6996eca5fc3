package main

import (
	"bytes"
	"fmt"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kubemq-tests/soak/harness"
)

const (
	keyPrefix              = "account-"
	compactionBatchRecords = 5000
)

type compacted struct {
	disk
	records int
}

// measureCompaction compares two compacted topics with the default settings, each on a node of its own.
func measureCompaction() {
	settings := []string{packingOn, promptSnapshots, "store.segmentSize=2MiB"}
	onceNode := startNode(settings...)
	defer onceNode.Discard()
	oftenNode := startNode(settings...)
	defer oftenNode.Discard()

	var once compacted
	var baseline sync.WaitGroup
	baseline.Go(func() { once = writeVersions(onceNode, 1) })
	often := writeVersions(oftenNode, *versions)
	baseline.Wait()

	record(figure{
		name:    fmt.Sprintf("Disk, %d keys written %d times ÷ once", *keys, *versions),
		value:   megabytes(often.data),
		divisor: megabytes(once.data),
		unit:    "MB",
		atMost:  2,
		remark: fmt.Sprintf("log, snapshot and index; with preallocated space and reserves: %s ÷ %s MB; records left: %d ÷ %d",
			number(megabytes(often.directory)), number(megabytes(once.directory)), often.records, once.records),
	})
}

// writeVersions writes all keys repeatedly, measures the disk, and checks that each key has kept its last version.
func writeVersions(node *harness.Node, versions int) compacted {
	t := topic{node.KafkaPort, "accounts"}
	t.create(kmsg.CreateTopicsRequestTopicConfig{Name: "cleanup.policy", Value: new("compact")})

	g := newGenerator()
	count := *keys * versions
	t.produce(kgo.NoCompression(), compactionBatchRecords, count, func(index int) *kgo.Record {
		value := fmt.Appendf(valuePrefix(index / *keys), `"balance": %d, "session": "%016x%016x"}`, g.IntN(1e6), g.Uint64(), g.Uint64())
		return &kgo.Record{Key: keyOf(index), Value: value}
	})
	harness.Note("%s has stored %d records", node.Name, count)
	result := compacted{disk: settledDisk(node)}

	lastVersions := 0
	t.consume(count, func(record *kgo.Record) {
		index := int(record.Offset)
		if !bytes.Equal(record.Key, keyOf(index)) || !bytes.HasPrefix(record.Value, valuePrefix(index / *keys)) {
			harness.Fail("offset %d has the key %s and the value %s", index, record.Key, record.Value)
		}

		result.records++
		if index >= count-*keys {
			lastVersions++
		}
	})

	if lastVersions != *keys {
		harness.Fail("%d of %d keys have kept their last version", lastVersions, *keys)
	}
	return result
}

func keyOf(index int) []byte {
	return strconv.AppendInt([]byte(keyPrefix), int64(index%*keys), 10)
}

func valuePrefix(version int) []byte {
	return fmt.Appendf(make([]byte, 0, 96), `{"version": %d, `, version)
}

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kubemq-tests/soak/harness"
)

const (
	largeTopic     = "history"
	recordBytes    = 4 * harness.KiB
	pacingRecords  = 4 * harness.MiB / recordBytes
	disksPerStream = 10
	faultDuration  = 2 * time.Second
	// Clients find another node, and try a full disk again, within this time.
	clientBackoff = 100 * time.Millisecond
)

// largeStream is a topic on three nodes whose disks hold a tenth of it.
type largeStream struct {
	cluster harness.Cluster
	proxy   *bucketProxy
	records int
	kills   int
}

// measureBucketFaults writes and replays the stream under faults, and then replaces a node.
func measureBucketFaults() {
	s := &largeStream{proxy: startProxy(0), records: disksPerStream * *diskMiB * harness.MiB / recordBytes}
	defer s.proxy.Close()

	settings := bucketSettings(s.proxy.URL, offloadingOn, smallSegments)
	for index := range 3 {
		node := harness.NewNode(fmt.Sprint("small-", index), memoryLimit, settings...)
		mountDisk(node)
		s.cluster = append(s.cluster, node)
	}
	harness.Join(s.cluster...).Start()
	defer discard(s.cluster)

	topic{port: s.cluster[0].KafkaPort, name: largeTopic}.create()
	s.underFaults(s.write)
	waitUntilOffloaded(s.cluster.Leader())
	s.underFaults(s.replay)

	record(figure{
		name:    "Stream written and replayed under faults ÷ a node's disk",
		value:   megabytes(int64(s.records) * recordBytes),
		divisor: megabytes(int64(*diskMiB) * harness.MiB),
		unit:    "MB",
		remark: fmt.Sprintf("all %d records intact and in order; %d nodes were killed, and %d requests to the bucket failed",
			s.records, s.kills, s.proxy.failed.Load()),
	})
	s.replaceNode()
}

func mountDisk(node *harness.Node) {
	harness.MountTmpfs(node.Data, fmt.Sprintf("size=%dm", *diskMiB))
}

// valueAt returns the value of the record at an offset. It is incompressible.
func valueAt(offset int) []byte {
	source := rand.NewPCG(uint64(offset), 0)
	value := make([]byte, 0, recordBytes)

	for len(value) < recordBytes {
		value = binary.LittleEndian.AppendUint64(value, source.Uint64())
	}
	return value
}

// underFaults spreads the faults evenly over the records. The work reports each record before it handles it.
func (s *largeStream) underFaults(work func(reached func(offset int))) {
	faults := []func(){
		func() { s.failBucket(reject) },
		func() { s.kill(s.cluster.Leader()) },
		func() { s.failBucket(loseResponse) },
		func() { s.kill(s.follower()) },
		func() { s.failBucket(hang) },
	}
	spacing := s.records/(len(faults)+1) + 1

	due := make(chan func())
	go func() {
		defer close(due)
		work(func(offset int) {
			if offset > 0 && offset%spacing == 0 {
				harness.Note("record %d of %d", offset, s.records)
				due <- faults[offset/spacing-1]
			}
		})
	}()

	for fault := range due {
		fault()
	}
}

func (s *largeStream) failBucket(mode int32) {
	s.proxy.mode.Store(mode)
	time.Sleep(faultDuration)
	s.proxy.mode.Store(forward)
}

func (s *largeStream) kill(node *harness.Node) {
	node.Kill()
	s.kills++
	time.Sleep(faultDuration)
	s.cluster.Start()
}

func (s *largeStream) follower() *harness.Node {
	return s.cluster.Without(s.cluster.Leader())[0]
}

func (s *largeStream) connect(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.MetadataMinAge(clientBackoff), kgo.RetryBackoffFn(func(int) time.Duration { return clientBackoff }))
	return topic{port: s.cluster[0].KafkaPort}.connect(options...)
}

// write uses an idempotent producer, which also retries while the disks are full.
func (s *largeStream) write(reached func(offset int)) {
	ctx, cancel := harness.Context()
	defer cancel()
	client := s.connect(kgo.DefaultProduceTopic(largeTopic), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MaxBufferedBytes(8*harness.MiB))
	defer client.Close()

	for offset := range s.records {
		reached(offset)
		if offset%pacingRecords == 0 {
			harness.Wait(s.checkBacklog)
		}
		client.Produce(ctx, &kgo.Record{Value: valueAt(offset)}, func(_ *kgo.Record, err error) { harness.Check(err) })
	}
	harness.Check(client.Flush(ctx))
}

// checkBacklog returns an error while the producer should wait for offloading. These disks fill up in less than the
// shortest age for offloading. It does not wait during an outage of the bucket, so that they do fill up then.
func (s *largeStream) checkBacklog() error {
	if s.proxy.mode.Load() != forward {
		return nil
	}

	local, err := s.cluster.Leader().Metric("kubemq_events_stored_bytes")
	if local > int64(*diskMiB)*harness.MiB/4 {
		return fmt.Errorf("%d bytes are not offloaded", local)
	}
	return err
}

// replay fails the run on a gap, a reset or a changed record.
func (s *largeStream) replay(reached func(offset int)) {
	ctx, cancel := harness.Context()
	defer cancel()
	client := s.connect(kgo.ConsumeTopics(largeTopic))
	defer client.Close()

	for next := 0; next < s.records; {
		fetches := client.PollFetches(ctx)
		harness.Check(fetches.Err())

		for record := range fetches.RecordsAll() {
			reached(next)
			if record.Offset != int64(next) || !bytes.Equal(record.Value, valueAt(next)) {
				harness.Fail("expected record %d, but got another at offset %d", next, record.Offset)
			}
			next++
		}
	}
}

func (s *largeStream) replaceNode() {
	node := s.follower()
	node.Discard()
	mountDisk(node)
	downloadedBefore := s.proxy.downloaded.Load()

	s.cluster.Start()
	waitUntilOffloaded(node)

	record(figure{
		name:    "Written to its disk by a replaced node ÷ that stream",
		value:   megabytes(node.BytesWritten()),
		divisor: megabytes(int64(s.records) * recordBytes),
		unit:    "MB",
		atMost:  0.05,
		remark: fmt.Sprintf("its log has %s MB, and the nodes downloaded %d bytes meanwhile",
			number(megabytes(node.LogBytes())), s.proxy.downloaded.Load()-downloadedBefore),
	})
}

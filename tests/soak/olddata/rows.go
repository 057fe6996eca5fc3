package main

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"kubemq-tests/soak/harness"
)

const (
	// The defaults of Kafka's consumers.
	fetchBytes          = 50 * harness.MiB
	fetchPartitionBytes = harness.MiB

	// Later versions identify a topic by its id instead of its name.
	maxFetchVersion = 12

	// Five segments, so that three or more hold nothing else.
	deletedMiB    = 320
	freedBytes    = 180 * harness.MiB
	deleteTimeout = 70 * time.Second
)

func (s *store) record(row row, value, divisor int64) {
	s.table.record(row, s.state, figure{value: float64(value) / float64(divisor)})
}

func (s *store) wants(row string) bool {
	return states.has(s.state) && rows.has(row)
}

// leadsTo reports whether another state is to be made from this store.
func (s *store) leadsTo(state string) bool {
	return s.state == "original" && states.has(state)
}

// measure takes the selected rows, and deletes the store.
func (s *store) measure() {
	defer s.Discard()

	s.waitUntilIdle()
	s.Stop()
	s.start()
	s.waitUntilIdle()
	s.record(logSize, s.LogBytes(), megabyte)

	if s.wants("start") {
		s.record(startMemory, s.Memory(), megabyte)
		s.record(startReads, s.BytesRead(), megabyte)
	}

	// The rows about memory come first, because the allocator would reuse what the others leave.
	if s.wants("replay") {
		s.measureReplays()
	}
	if s.wants("fetch") && s.kind.name == "events_store" {
		s.measureFetch()
	}

	if s.wants("backup") || s.leadsTo("restored") {
		s.measureBackup()
	}
	if s.wants("delete") {
		s.measureDelete()
	}
	if s.wants("resync") || s.leadsTo("resynced") {
		s.measureResync()
	}
}

func (s *store) measureReplays() {
	// A replay consumes a queue, so the copies of the original have channels of their own.
	number := 1
	if s.state == "original" {
		number = 0
	}

	count := interleavedBatches() * batchMessages / channelCount
	before := s.BytesRead()
	growth := s.TrackMemory()
	delivered := s.kind.replay(s.Node, interleavedChannel(number), count)
	s.record(replayMemory, growth(), delivered)
	s.record(replayReads, s.BytesRead()-before, int64(count))

	before = s.BytesRead()
	delivered = s.kind.replay(s.Node, adjacentChannel(number), adjacentBatches()*batchMessages)
	s.record(adjacentReads, s.BytesRead()-before, delivered)

	// Offsets and acknowledgements are writes, so a snapshot follows.
	s.waitUntilIdle()
}

func (s *store) measureFetch() {
	// A new process has no freed memory that could hide the growth.
	if s.wants("replay") {
		s.Stop()
		s.start()
		s.waitUntilIdle()
	}

	var size int64
	var err error
	growth := s.TrackMemory()
	if s.ExceedsMemoryLimit(func() { size, err = fetchAllChannels(s.Node) }) {
		s.table.record(fetchMemory, s.state, figure{failure: fmt.Sprintf("killed at %d MiB", memoryLimit/harness.MiB)})
		s.start()
		s.waitUntilIdle()
		return
	}

	harness.Check(err)
	s.record(fetchMemory, growth(), size)
}

// fetchAllChannels sends one fetch from offset 0, and returns the size of its records.
func fetchAllChannels(node *harness.Node) (size int64, err error) {
	request := kmsg.NewPtrFetchRequest()
	request.MaxBytes = fetchBytes
	for number := range channelCount {
		partition := kmsg.NewFetchRequestTopicPartition()
		partition.PartitionMaxBytes = fetchPartitionBytes
		partitions := []kmsg.FetchRequestTopicPartition{partition}
		request.Topics = append(request.Topics, kmsg.FetchRequestTopic{Topic: interleavedChannel(number), Partitions: partitions})
	}

	versions := kversion.Stable()
	versions.SetMaxKeyVersion(request.Key(), maxFetchVersion)
	seeds := kgo.SeedBrokers(harness.Address(node.KafkaPort))
	client := harness.Must(kgo.NewClient(seeds, kgo.MaxVersions(versions), kgo.RequestTimeoutOverhead(10*time.Minute)))
	defer client.Close()

	ctx, cancel := harness.Context()
	defer cancel()
	response, err := request.RequestWith(ctx, client.SeedBrokers()[0])
	if err != nil {
		return 0, err
	}

	for _, topic := range response.Topics {
		err = errors.Join(err, kerr.ErrorForCode(topic.Partitions[0].ErrorCode))
		size += int64(len(topic.Partitions[0].RecordBatches))
	}
	return size, err
}

func (s *store) measureBackup() {
	before := s.BytesRead()

	if s.leadsTo("restored") {
		file := s.Data + ".backup"
		harness.Check(s.Command("backup", "save", file))
		s.tasks.Go(func() { s.measureRestored(file) })
	} else {
		harness.Check(s.Request("GET", "/api/v1/backup", io.Discard))
	}

	s.record(backupReads, s.BytesRead()-before, s.LogBytes())
}

// measureResync grows the node into a cluster of two.
func (s *store) measureResync() {
	state := "copy-of-" + s.state
	if s.leadsTo("resynced") {
		state = "resynced"
	}
	receiver := s.newStore(state)
	defer receiver.Discard()

	s.Stop()
	cluster := harness.Join(s.Node, receiver.Node)
	s.start()
	s.waitUntilIdle()

	before := s.BytesRead()
	cluster.Start()
	s.record(resyncReads, s.BytesRead()-before, s.LogBytes())

	if s.leadsTo("resynced") {
		receiver.measureResynced(s)
	}
}

// measureDelete keeps sending small messages, so that the node is never idle.
func (s *store) measureDelete() {
	s.kind.send(s.Node, []item{{"obsolete", make([]byte, harness.MiB)}}, deletedMiB)
	s.waitUntilIdle()
	before := s.LogBytes()

	s.deleteChannel("obsolete")
	deleted := time.Now()
	err := harness.Poll(deleteTimeout, func() error {
		s.kind.send(s.Node, []item{{"trickle", make([]byte, bodyBytes)}}, 1)
		if s.LogBytes() > before-freedBytes {
			return fmt.Errorf("%s has not freed the deleted channel", s.Name)
		}
		return nil
	})

	result := figure{value: time.Since(deleted).Seconds()}
	if err != nil {
		result.failure = fmt.Sprintf("over %.0f", deleteTimeout.Seconds())
	}
	s.table.record(deleteSeconds, s.state, result)

	s.waitUntilIdle()
}

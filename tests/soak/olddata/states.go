package main

import (
	"fmt"
	"io"
	"os"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	channelCount = 100
	bodyBytes    = 200
	// About what a message takes in the log.
	storedBytes   = bodyBytes + 30
	batchMessages = 1000
	// The chart's limit.
	memoryLimit = 2048 * harness.MiB

	// It is longer than a node takes to notice that it is idle, and to start a snapshot.
	idlePeriod = 4 * time.Second
	// A node pauses between two rounds of reclamation, for longer if the store is large.
	minReclaimPause = 10 * time.Second
	maxReclaimPause = 70 * time.Second
)

// store is a standalone node with its directory in one of the states.
type store struct {
	*benchmark
	*harness.Node
	state string
}

func (b *benchmark) newStore(state string) *store {
	node := harness.NewNode(b.table.kind+"-"+state, memoryLimit, "limits.index=256MiB", "store.snapshotIdle=2s", "store.packAfter=off")
	return &store{benchmark: b, Node: node, state: state}
}

func (b *benchmark) measureOriginal() {
	s := b.newStore("original")
	s.start()
	s.fill(0)
	s.record(fillMemory, s.PeakMemory(), megabyte)

	s.measure()
}

func (b *benchmark) measureReclaimed() {
	s := b.newStore("reclaimed")
	disk := mountSmallDisk(s.Data)
	s.start()
	dead := s.fill(*deadShare)
	live := harness.Must(s.Metric("kubemq_log_written_bytes_total")) - dead

	disk.whileShort(func() {
		harness.Wait(func() error { return s.Expect("kubemq_store_nearly_full", 1) })
		s.deleteChannel("dead")
		s.waitForReclamation(live)

		s.record(shortLog, s.LogBytes(), live)
		s.record(shortDisk, s.DiskBytes("."), live)
	})

	s.measure()
}

func (b *benchmark) measureRestored(backup string) {
	s := b.newStore("restored")
	s.record(restoreMemory, s.Restore(backup), megabyte)
	harness.Check(os.Remove(backup))

	s.start()
	harness.Check(s.Command("cluster", "resume"))

	s.measure()
}

// measureResynced first makes the node standalone, like those in the other states.
func (s *store) measureResynced(source *store) {
	harness.Wait(func() error { return s.Command("cluster", "transfer", s.Name) })
	harness.Wait(func() error { return s.Command("cluster", "remove", source.Name) })
	source.Discard()
	s.Peers = nil

	s.measure()
}

func (s *store) start() {
	s.Start()
	harness.Wait(s.Ready)
}

func (s *store) waitUntilIdle() {
	harness.Cluster{s.Node}.WaitUntilIdle(idlePeriod)
}

// waitForReclamation waits until the log has stopped shrinking. It waits longer while the goal is missed.
func (s *store) waitForReclamation(live int64) {
	smallest := s.LogBytes()
	shrunk := time.Now()

	harness.Wait(func() error {
		time.Sleep(time.Second)
		if size := s.LogBytes(); size < smallest {
			smallest = size
			shrunk = time.Now()
		}

		pause := minReclaimPause + time.Duration(*millions)*time.Second
		if float64(smallest) > shortLog.goal*float64(live) {
			pause = max(pause, maxReclaimPause)
		}

		if time.Since(shrunk) < pause {
			return fmt.Errorf("the log of %s may shrink further", s.Name)
		}
		return nil
	})
}

func (s *store) deleteChannel(name string) {
	harness.Check(s.Request("DELETE", "/api/v1/channels/"+s.kind.name+"/"+name, io.Discard))
}

func interleavedChannel(number int) string { return fmt.Sprintf("tenant.%d", number%channelCount) }
func adjacentChannel(number int) string    { return fmt.Sprintf("bulk.%d", number) }

func interleavedBatches() int { return int(*millions * 1e6 / batchMessages) }
func adjacentBatches() int    { return max(10, interleavedBatches()/channelCount) }

// fill stores the messages, with the given share of bytes for the channel `dead` among them. It returns those bytes.
func (s *store) fill(deadShare float64) (dead int64) {
	send := func(channel func(index int) string, batches int) {
		var batch []item
		for index := range batchMessages {
			batch = append(batch, item{channel(index), make([]byte, bodyBytes)})
		}

		if size := int(batchMessages * storedBytes * deadShare / (1 - deadShare)); size > 0 {
			batch = append(batch, item{"dead", make([]byte, size)})
			dead += int64(size) * int64(batches)
		}
		s.kind.send(s.Node, batch, batches)
	}

	send(func(int) string { return adjacentChannel(0) }, adjacentBatches())
	send(func(int) string { return adjacentChannel(1) }, adjacentBatches())
	send(interleavedChannel, interleavedBatches())
	return dead
}

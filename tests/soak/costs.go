package main

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	// It is longer than a node takes to notice that it is idle, and to start a snapshot.
	idlePeriod = 4500 * time.Millisecond
	// The kernel counts per process, so late background work or an election can spoil a measurement. A real cost shows
	// in every attempt, because each one starts with new processes and so with empty caches.
	costAttempts = 3

	// What a node may use whatever it stores, such as spare segments and caches.
	fixedLogBytes    = 20 * harness.MiB
	fixedStartBytes  = 12 * harness.MiB
	fixedReadBytes   = 4 * harness.MiB
	fixedMemoryBytes = 64 * harness.MiB
	// Space is reserved for snapshots, and the index's files are compacted only from 64 MiB on.
	fixedOtherFileBytes = 96 * harness.MiB
	// Half a minute of the queues' traffic.
	recentLogBytes = 32 * harness.MiB

	maxReadBytesPerEvent = 8 * harness.KiB
)

// excesses lists the costs that are over their limits.
type excesses []string

func (e *excesses) check(name string, bytes, limit int64) {
	line := fmt.Sprintf("%s: %.1f MiB, limit %.1f", name, float64(bytes)/harness.MiB, float64(limit)/harness.MiB)
	harness.Note("  %s", line)

	if bytes > limit {
		*e = append(*e, line)
	}
}

func (e *excesses) err() error {
	if len(*e) == 0 {
		return nil
	}
	return errors.New(strings.Join(*e, "; "))
}

func (s *soak) retainedBytes() (total int64) {
	for _, channel := range s.retained {
		total += channel.BodyBytes()
	}
	return total
}

// waitForReclamation waits until each node's log has been at most twice what is retained, plus the slack.
func (s *soak) waitForReclamation(when string, slack int64) error {
	for _, node := range s.cluster {
		var used int64
		var limit int64
		harness.Poll(waitTimeout, func() error {
			used = node.DiskBytes("log")
			limit = 2*s.retainedBytes() + slack
			if used > limit {
				return fmt.Errorf("the log of %s takes %d MiB", node.Name, used/harness.MiB)
			}
			return nil
		})

		var over excesses
		over.check("log of "+node.Name+" "+when, used, limit)
		if len(over) > 0 {
			return over.err()
		}
	}
	return nil
}

// checkCosts requires memory, disk and bytes read to be in proportion to what is retained. No application may be running.
func (s *soak) checkCosts() error {
	live := s.retainedBytes()
	harness.Note("measuring costs with %.1f MiB retained", float64(live)/harness.MiB)

	// This comes before any restart, because running nodes must free the space.
	s.cluster.WaitUntilIdle(idlePeriod)
	err := s.waitForReclamation("at rest", fixedLogBytes)
	if err != nil {
		return err
	}

	for range costAttempts {
		if err = s.measureCosts(live); err == nil {
			return nil
		}

		harness.Note("this attempt failed: %v", err)
		s.cluster.WaitUntilIdle(idlePeriod)
	}
	return err
}

func otherFileBytes(node *harness.Node) int64 {
	return node.DiskBytes(".") - node.DiskBytes("log")
}

func (s *soak) measureCosts(live int64) error {
	var over excesses
	oldest := s.cluster[0]
	replaced := s.cluster[len(s.cluster)-1]

	over.check("files beside the log", s.cluster.Max(otherFileBytes), live/2+fixedOtherFileBytes)

	// A start opens the index, and then verifies it.
	indexReads := 2 * s.cluster.Max(func(node *harness.Node) int64 { return node.DiskBytes("index") })
	for _, node := range s.cluster {
		node.Stop()
		s.cluster.Start()
	}
	over.check("read by a start", s.cluster.Max((*harness.Node).BytesRead), live/2+indexReads+fixedStartBytes)
	over.check("memory after a start", s.cluster.Max((*harness.Node).Memory), fixedMemoryBytes)

	for _, replay := range s.replays {
		read := countReads(s.cluster)
		events, err := replay.run(oldest)
		if err != nil {
			return err
		}
		over.check("read by a replay of "+replay.name, read(), int64(events)*maxReadBytesPerEvent+fixedReadBytes)
	}

	copyLimit := 2*s.cluster.Max((*harness.Node).LogBytes) + fixedReadBytes
	read := countReads(s.cluster)
	if err := oldest.Request("GET", "/api/v1/backup", io.Discard); err != nil {
		return err
	}
	over.check("read by a backup", read(), copyLimit)

	read = countReads(s.cluster.Without(replaced))
	replaced.Discard()
	s.cluster.Start()
	over.check("read by a resync", read(), copyLimit)

	return over.err()
}

// countReads returns a function that says how many bytes the nodes have read since this call.
func countReads(nodes harness.Cluster) func() int64 {
	before := nodes.Sum((*harness.Node).BytesRead)
	return func() int64 { return nodes.Sum((*harness.Node).BytesRead) - before }
}

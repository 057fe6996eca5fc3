package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	// The messages in one request, and the number of clients that send one message at a time.
	batchSize = 256
	clients   = 64
	// The batches that a client has in flight.
	batchesInFlight = 4

	pollInterval = 5 * time.Millisecond
)

// trial is one run of a row, with a channel of its own.
type trial struct {
	*cluster
	*messages
	channel string
	// It ends with the trial.
	ctx context.Context

	cost cost
}

type cost struct {
	elapsed, broker, command time.Duration
}

func runTrial(c *cluster, r row, size string, count int) cost {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	t := &trial{cluster: c, messages: newMessages(count), channel: r.name + "-" + size, ctx: ctx}
	r.run(t)
	t.waitForAll()

	return t.cost
}

// measure records the time of the work, and the CPU time of all nodes during it.
func (t *trial) measure(work func()) {
	before := t.cpuTime()
	started := time.Now()
	work()

	t.cost.elapsed = time.Since(started)
	t.cost.broker = t.cpuTime() - before
}

// measureCommand measures a command of the command line.
func (t *trial) measureCommand(arguments ...string) {
	t.measure(func() { t.cost.command = t.run(arguments...) })
}

// during calls work with a copy of the trial, whose calls end when it returns.
func (t *trial) during(work func(*trial)) {
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()

	part := *t
	part.ctx = ctx
	work(&part)
}

// repeat calls step in a new goroutine until the trial ends, which may make the last call fail.
func (t *trial) repeat(step func() error) {
	go func() {
		for {
			err := step()
			if t.ctx.Err() != nil {
				return
			}
			harness.Check(err)
		}
	}()
}

// eachMessage sends every body from one of many clients.
func (t *trial) eachMessage(send func(body []byte)) {
	inParallel(clients, t.bodies, send)
}

// eachBatch sends all bodies in batches, of which a few are in flight.
func (t *trial) eachBatch(send func(bodies [][]byte)) {
	inParallel(batchesInFlight, t.batches(), send)
}

func inParallel[T any](workers int, items []T, work func(T)) {
	var taken atomic.Int64
	var group sync.WaitGroup

	for range workers {
		group.Go(func() {
			for next := taken.Add(1); next <= int64(len(items)); next = taken.Add(1) {
				work(items[next-1])
			}
		})
	}
	group.Wait()
}

// waitUntil polls more often than the harness does, because its waits are timed.
func waitUntil(description string, condition func() bool) {
	deadline := time.Now().Add(waitTimeout)

	for !condition() {
		if time.Now().After(deadline) {
			harness.Fail("timed out waiting for %s", description)
		}
		time.Sleep(pollInterval)
	}
}

// require fails the run with the problem that the broker has reported, unless the call has succeeded.
func require(hasSucceeded bool, problem any) {
	if !hasSucceeded {
		harness.Fail("a call failed: %.500v", problem)
	}
}

package main

import (
	"fmt"
	"sync/atomic"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	bodyBytes       = harness.KiB
	rateChannels    = 4
	rateBatchEvents = 256
	// 32 MiB.
	rateBatches = 128

	// The first events are packed within this time.
	warmUp            = 2500 * time.Millisecond
	diskCheckInterval = 500 * time.Millisecond
)

type rateRun struct {
	eventsPerSecond float64
	seconds         float64
	unpackedPercent float64
	// These include the warm-up.
	events      int64
	offloadedMB float64
}

// measureRates compares the highest publish rate with packing and without.
func measureRates() {
	g := newGenerator()
	measureRatesOf("JSON", g.compressible)
	measureRatesOf("incompressible", g.random)
}

func measureRatesOf(bodies string, body func(size int) []byte) {
	events := newLoad(rateBatches, rateBatchEvents, rateChannels, func() []byte { return body(bodyBytes) })
	footprint := events.measureFootprint()
	rate := func(run rateRun) float64 { return run.eventsPerSecond }

	for _, size := range clusterSizes() {
		with, without := alternate(packingOn, packingOff, func(packing string) rateRun { return runRate(size, packing, events, footprint) })

		record(figure{
			name:    fmt.Sprintf("Publish rate with packing ÷ without, %s, %s bodies of 1 KiB", nodesText(size), bodies),
			value:   median(with, rate),
			divisor: median(without, rate),
			unit:    "events/s",
			atLeast: 0.8,
			remark: fmt.Sprintf("runs of %.1f s: %s ÷ %s; about %.0f %% were unpacked at the end",
				median(with, func(run rateRun) float64 { return run.seconds }), spread(with, rate), spread(without, rate),
				median(with, func(run rateRun) float64 { return run.unpackedPercent })),
		})
	}
}

func runRate(size int, packing string, events load, footprint footprint) rateRun {
	cluster := startCluster(size, packing)
	defer discard(cluster)

	run := publishAtFullRate(cluster, events)
	run.unpackedPercent = 100 * footprint.unpackedShare(run.events, writtenBytes(cluster.Leader()))

	harness.Note("%s, %s: %.0f events/s for %.1f s, about %.0f %% unpacked",
		nodesText(size), packing, run.eventsPerSecond, run.seconds, run.unpackedPercent)
	return run
}

func publishAtFullRate(cluster harness.Cluster, events load) rateRun {
	leader := cluster.Leader()

	var confirmed atomic.Int64
	var isOver atomic.Bool
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		events.sendWhile(leader, &confirmed, func(int) bool { return !isOver.Load() })
	}()

	// It returns false if the disk's budget ran out first.
	runFor := func(period time.Duration) bool {
		for start := time.Now(); time.Since(start) < period; time.Sleep(diskCheckInterval) {
			if float64(writtenBytes(leader))*float64(len(cluster)) > *maxDisk*1e9 {
				return false
			}
		}
		return true
	}

	runFor(warmUp)
	start := time.Now()
	before := confirmed.Load()
	if !runFor(*duration) && time.Since(start) < time.Second {
		harness.Fail("the nodes wrote %g GB before a second was measured; raise --max-disk", *maxDisk)
	}

	run := rateRun{seconds: time.Since(start).Seconds()}
	run.eventsPerSecond = float64(confirmed.Load()-before) / run.seconds
	isOver.Store(true)
	<-stopped

	run.events = confirmed.Load()
	return run
}

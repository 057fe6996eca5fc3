package main

import (
	"errors"
	"fmt"

	"kubemq-tests/soak/harness"
)

// measureOffloadingRate compares the highest publish rate with offloading and with packing alone.
func measureOffloadingRate() {
	g := newGenerator()
	events := newLoad(rateBatches, rateBatchEvents, rateChannels, func() []byte { return g.compressible(bodyBytes) })
	rate := func(run rateRun) float64 { return run.eventsPerSecond }

	for _, size := range clusterSizes() {
		with, without := alternate(offloadingOn, offloadingOff, func(setting string) rateRun {
			return runOffloadingRate(size, setting, events)
		})

		record(figure{
			name:    fmt.Sprintf("Publish rate with offloading ÷ with packing alone, %s, JSON bodies", nodesText(size)),
			value:   median(with, rate),
			divisor: median(without, rate),
			unit:    "events/s",
			atLeast: 0.9,
			remark: fmt.Sprintf("runs: %s ÷ %s; a run offloaded %.0f MB, and %.0f %% were unpacked at its end",
				spread(with, rate), spread(without, rate),
				median(with, func(run rateRun) float64 { return run.offloadedMB }),
				median(with, func(run rateRun) float64 { return run.unpackedPercent })),
		})
	}
}

func runOffloadingRate(size int, setting string, events load) rateRun {
	cluster := startCluster(size, bucketSettings(bucketServer().Endpoint, setting)...)
	defer discard(cluster)
	leader := cluster.Leader()

	// A new cluster claims its bucket first, and that time must not count as offloading.
	events.send(leader, rateBatches)
	if setting == offloadingOff {
		return publishAtFullRate(cluster, events)
	}
	harness.Wait(func() error {
		if offloadedBytes(leader) == 0 {
			return errors.New("offloading has not started")
		}
		return nil
	})

	before := offloadedBytes(leader)
	run := publishAtFullRate(cluster, events)
	run.offloadedMB = megabytes(offloadedBytes(leader) - before)

	unpacked := harness.Must(leader.Metric("kubemq_events_unpacked_bytes"))
	run.unpackedPercent = 100 * float64(unpacked) / float64(harness.Must(leader.Metric("kubemq_events_original_bytes")))
	return run
}

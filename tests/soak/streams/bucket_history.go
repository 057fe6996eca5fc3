package main

import (
	"fmt"
	"sync"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	historyFactor = 10
	historyStarts = 7
	// Retention runs once within this time after a start.
	retentionPeriod = 13 * time.Second
)

// history is a node with one offloaded channel.
type history struct {
	node     *harness.Node
	proxy    *bucketProxy
	settings []string
	events   int

	startMillis []float64
	// Once the node is idle after its last start.
	memoryMB float64
	// Of a start and the trim after it.
	trimMillis       float64
	trimDownloadedMB float64
}

// measureHistory compares the starts and the retention of two nodes, of which one has ten times the events.
func measureHistory() {
	events := oneChannel(newGenerator().random)
	short := storeHistory(events, *historyMiB)
	long := storeHistory(events, historyFactor**historyMiB)
	both := harness.Cluster{short.node, long.node}
	defer discard(both)
	both.WaitUntilIdle(idlePeriod)

	for range historyStarts {
		short.measureStart()
		long.measureStart()
	}

	both.WaitUntilIdle(idlePeriod)
	short.memoryMB = megabytes(short.node.Memory())
	long.memoryMB = megabytes(long.node.Memory())
	for _, node := range both {
		harness.Note("a start of %s read %.1f MB; its log has %.1f MB", node.Name, megabytes(node.BytesRead()), megabytes(node.LogBytes()))
	}

	var trims sync.WaitGroup
	trims.Go(short.measureTrim)
	trims.Go(long.measureTrim)
	trims.Wait()

	compare := func(name, unit string, of func(*history) float64) {
		name = fmt.Sprintf("%s, %d MiB offloaded ÷ %d MiB", name, historyFactor**historyMiB, *historyMiB)
		record(figure{name: name, value: of(long), divisor: of(short), unit: unit, atMost: 1.2})
	}
	compare("Memory after a start", "MB", func(h *history) float64 { return h.memoryMB })
	compare("CPU time of a start", "ms", func(h *history) float64 { return percentile(h.startMillis, 0.5) })
	compare("CPU time of a start and of trimming half", "ms", func(h *history) float64 { return h.trimMillis })

	record(figure{
		name:    "Downloaded to trim half of the longer history ÷ an object",
		value:   long.trimDownloadedMB,
		divisor: megabytes(long.proxy.objectBytes.Load()),
		unit:    "MB",
		atMost:  0.5,
		remark:  fmt.Sprintf("%s MB for the shorter history", number(short.trimDownloadedMB)),
	})
}

func storeHistory(events load, mebibytes int) *history {
	h := &history{proxy: startProxy(0), events: mebibytes * eventsPerMiB}
	// A start reads the newest segment, however full that happens to be.
	h.settings = bucketSettings(h.proxy.URL, offloadingOn, promptSnapshots, smallSegments)
	h.node = startNode(h.settings...)

	events.send(h.node, mebibytes)
	waitUntilOffloaded(h.node)
	return h
}

func (h *history) measureStart() {
	h.node.Stop()
	h.node.Start()
	harness.Wait(h.node.Ready)

	h.startMillis = append(h.startMillis, milliseconds(h.node.CPUTime()))
}

func (h *history) measureTrim() {
	storedBefore := harness.Must(h.node.Metric("kubemq_events_original_bytes"))
	downloadedBefore := h.proxy.downloaded.Load()

	// The odd number puts the cut inside a block.
	restart(harness.Cluster{h.node}, append(h.settings, fmt.Sprint("store.maxMessages=", h.events/2-77))...)
	// Polling the node would cost it more than the trim.
	time.Sleep(retentionPeriod)
	h.trimMillis = milliseconds(h.node.CPUTime())
	h.trimDownloadedMB = megabytes(h.proxy.downloaded.Load() - downloadedBefore)

	if stored := harness.Must(h.node.Metric("kubemq_events_original_bytes")); stored > storedBefore*51/100 {
		harness.Fail("retention has left %d of %d bytes on node %s", stored, storedBefore, h.node.Name)
	}
}

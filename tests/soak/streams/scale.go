package main

import (
	"bytes"
	"fmt"
	"math"

	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

const (
	scaleChannels    = 100
	scaleBatchEvents = 1000
	scaleBatches     = 1000
	// The events are sent in this many steps. The node packs between them, which bounds the disk.
	scaleSteps = 10
	starts     = 3
)

type startCost struct {
	// CPU time in milliseconds.
	untilReady float64
	untilIdle  float64
	// Once the node is idle.
	memoryMB float64
	readMB   float64
}

// measureScale compares the starts of a node after the first step and after the last, and then replays one channel.
func measureScale() {
	stepBatches := int(math.Round(*millions * 1e6 / scaleSteps / scaleBatchEvents))
	g := newGenerator()
	events := newLoad(min(stepBatches, scaleBatches), scaleBatchEvents, scaleChannels, func() []byte { return g.random(*eventBytes) })

	node := startNode(packingOn, promptSnapshots, "limits.index=256MiB")
	defer node.Discard()

	events.send(node, stepBatches)
	few := measureStarts(node)

	for step := 2; step <= scaleSteps; step++ {
		events.send(node, stepBatches)
		waitUntilIdle(node)
		harness.Note("step %d of %d: the log has %.0f MB", step, scaleSteps, megabytes(node.LogBytes()))
	}
	recordStarts(measureStarts(node), few)

	measureReplay(node, scaleSteps*stepBatches*scaleBatchEvents/scaleChannels)
}

func measureStarts(node *harness.Node) (costs []startCost) {
	settle(node)
	harness.Note("packed: the log has %.0f MB, the directory %.0f MB, and the index %.2f MB in memory", megabytes(node.LogBytes()),
		megabytes(node.DiskBytes(".")), megabytes(harness.Must(node.Metric("kubemq_index_memory_bytes"))))

	for range starts {
		node.Stop()
		node.Start()
		harness.Wait(node.Ready)
		cost := startCost{untilReady: milliseconds(node.CPUTime())}

		waitUntilIdle(node)
		cost.untilIdle = milliseconds(node.CPUTime())
		cost.memoryMB = megabytes(node.Memory())
		cost.readMB = megabytes(node.BytesRead())
		costs = append(costs, cost)
	}
	return costs
}

func recordStarts(many, few []startCost) {
	compare := func(name, unit string, goal float64, of func(startCost) float64) {
		record(figure{
			name:    fmt.Sprintf("%s, %g million packed events ÷ %g million", name, *millions, *millions/scaleSteps),
			value:   median(many, of),
			divisor: median(few, of),
			unit:    unit,
			atMost:  goal,
			remark:  fmt.Sprintf("starts: %s ÷ %s", spread(many, of), spread(few, of)),
		})
	}
	untilReady := func(cost startCost) float64 { return cost.untilReady }

	compare("Memory after a start", "MB", 1.2, func(cost startCost) float64 { return cost.memoryMB })
	compare("CPU time of a start", "ms", 2, untilReady)
	record(figure{name: "CPU time of that start ÷ a second", value: median(many, untilReady), divisor: 1000, unit: "ms", atMost: 1})
	compare("CPU time until the node is idle", "ms", 0, func(cost startCost) float64 { return cost.untilIdle })
	compare("Read by a start", "MB", 0, func(cost startCost) float64 { return cost.readMB })
}

// measureReplay needs a process that has not read the channel yet.
func measureReplay(node *harness.Node, count int) {
	node.DropPageCache()
	readBefore := node.BytesRead()
	deviceBefore := node.BytesReadFromDevice()

	request := &pb.Subscribe{
		SubscribeTypeData:   pb.Subscribe_EventsStore,
		EventsStoreTypeData: pb.Subscribe_StartFromFirst,
		ClientID:            clientID,
		Channel:             channelName(scaleChannels / 2),
	}
	events := node.Call("SubscribeToEvents", bytes.NewReader(harness.AppendMessage(nil, request)))
	defer events.Close()

	var delivered int64
	for index := range count {
		var event pb.EventReceive
		delivered += events.Receive(&event)
		if event.Sequence != uint64(index+1) || len(event.Body) != *eventBytes {
			harness.Fail("event %d has sequence %d and %d bytes", index+1, event.Sequence, len(event.Body))
		}
	}

	record(figure{
		name:    "Cold replay of one channel in 100: bytes read ÷ delivered",
		value:   megabytes(node.BytesRead() - readBefore),
		divisor: megabytes(delivered),
		unit:    "MB",
		atMost:  1.5,
		remark: fmt.Sprintf("the random bodies are %s MB of the delivered events; with read-ahead, the device read %s MB",
			number(megabytes(int64(count)*int64(*eventBytes))), number(megabytes(node.BytesReadFromDevice()-deviceBefore))),
	})
}

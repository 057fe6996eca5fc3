package main

import (
	"fmt"
	"io"
	"sync/atomic"

	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

const (
	clientID        = "app"
	batchesInFlight = 8
)

// load is a cycle of encoded batches of stored events, so that sending takes little CPU time from the nodes.
type load struct {
	batches     [][]byte
	batchEvents int
}

// newLoad makes events that go to the channels in turns. A channel's share of the cycle should be larger than a block
// of a pack, or the repetition would make any body compressible.
func newLoad(batches, batchEvents, channels int, body func() []byte) load {
	l := load{batchEvents: batchEvents}
	event := &pb.Event{EventID: "e", ClientID: clientID, Store: true}

	for batch := range batches {
		var encoded []byte
		for index := range batchEvents {
			event.Channel = channelName((batch*batchEvents + index) % channels)
			event.Body = body()
			encoded = harness.AppendMessage(encoded, event)
		}
		l.batches = append(l.batches, encoded)
	}
	return l
}

func channelName(number int) string {
	return fmt.Sprintf("tenant.%d", number)
}

// send stores a number of batches as fast as the node accepts them.
func (l load) send(node *harness.Node, batches int) {
	l.sendWhile(node, new(atomic.Int64), func(batch int) bool { return batch < batches })
}

// sendWhile stores batches until the function returns false, and counts the confirmed events. The function may wait,
// and must allow the first batch.
func (l load) sendWhile(node *harness.Node, confirmed *atomic.Int64, proceed func(batch int) bool) {
	requests, writer := io.Pipe()
	defer writer.Close()
	// The batch whose results are being read has left the channel.
	inFlight := make(chan struct{}, batchesInFlight-1)

	go func() {
		defer close(inFlight)
		for batch := 0; proceed(batch); batch++ {
			inFlight <- struct{}{}
			// The reader of the results reports a broken stream.
			writer.Write(l.batches[batch%len(l.batches)])
		}
	}()

	results := node.Call("SendEventsStream", requests)
	defer results.Close()

	var result pb.Result
	for range inFlight {
		for range l.batchEvents {
			result.Reset()
			if results.Receive(&result); !result.Sent {
				harness.Fail("an event was rejected: %s", result.Error)
			}
		}
		confirmed.Add(int64(l.batchEvents))
	}
}

// footprint is what one event adds to the log.
type footprint struct {
	original float64
	packed   float64
}

// measureFootprint stores one cycle without packing, and then lets the node pack it.
func (l load) measureFootprint() footprint {
	cluster := startCluster(1, packingOff)
	defer discard(cluster)
	node := cluster[0]
	events := float64(len(l.batches) * l.batchEvents)

	l.send(node, len(l.batches))
	original := float64(writtenBytes(node)) / events

	restart(cluster, packingOn)
	waitUntilIdle(node)
	packed := float64(writtenBytes(node)) / events

	harness.Note("an event adds %.0f bytes to the log, and %.0f more when it is packed", original, packed)
	return footprint{original: original, packed: packed}
}

// unpackedShare estimates how many of the events are not packed, from what a node has written beyond the events.
func (f footprint) unpackedShare(events, written int64) float64 {
	packedEvents := (float64(written) - float64(events)*f.original) / f.packed
	return 1 - packedEvents/float64(events)
}

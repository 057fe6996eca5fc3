package main

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

const (
	requestDelay      = 30 * time.Millisecond
	concurrentReplays = 100
	// This limit gives the smallest chunk cache.
	smallIndex = "limits.index=256MiB"
	cacheBytes = 64 * harness.MiB
)

var subscriberCount atomic.Int64

// measureBucketReplays compares a node that has offloaded a channel with one that has only packed it.
func measureBucketReplays() {
	g := newGenerator()
	proxy := startProxy(requestDelay)
	defer proxy.Close()

	remote, local := compareReplays("JSON", oneChannel(g.compressible), proxy)
	discard(harness.Cluster{remote, local})

	remote, local = compareReplays("incompressible", oneChannel(g.random), proxy)
	compareConcurrentReplays(remote, local, proxy)
	discard(harness.Cluster{remote, local})
}

func compareReplays(bodies string, events load, proxy *bucketProxy) (remote, local *harness.Node) {
	local = startNode(packingOn, promptSnapshots, smallIndex)
	remote = startNode(bucketSettings(proxy.URL, offloadingOn, promptSnapshots, smallIndex)...)
	events.send(local, *replayMiB)
	events.send(remote, *replayMiB)
	waitUntilOffloaded(remote)
	harness.Cluster{remote, local}.WaitUntilIdle(idlePeriod)

	bySetting := map[string]*harness.Node{offloadingOn: remote, offloadingOff: local}
	with, without := alternate(offloadingOn, offloadingOff, func(setting string) time.Duration {
		emptyCaches(bySetting[setting])
		start := time.Now()
		replay(bySetting[setting], 1, *replayMiB*eventsPerMiB)
		return time.Since(start)
	})

	rate := func(took time.Duration) float64 { return megabytes(int64(*replayMiB)*harness.MiB) / took.Seconds() }
	record(figure{
		name:    fmt.Sprintf("Replay with %v added to each request ÷ from the local disk, %s bodies", requestDelay, bodies),
		value:   median(with, rate),
		divisor: median(without, rate),
		unit:    "MB/s",
		atLeast: 0.7,
		remark:  fmt.Sprintf("runs: %s ÷ %s", spread(with, rate), spread(without, rate)),
	})
	return remote, local
}

func emptyCaches(node *harness.Node) {
	node.Stop()
	node.Start()
	harness.Wait(node.Ready)
	node.DropPageCache()
}

// replay reads a number of events of the first channel, as a new subscriber.
func replay(node *harness.Node, first, count int) {
	request := &pb.Subscribe{
		SubscribeTypeData:    pb.Subscribe_EventsStore,
		EventsStoreTypeData:  pb.Subscribe_StartAtSequence,
		EventsStoreTypeValue: int64(first),
		ClientID:             fmt.Sprint("replay-", subscriberCount.Add(1)),
		Channel:              channelName(0),
	}
	events := node.Call("SubscribeToEvents", bytes.NewReader(harness.AppendMessage(nil, request)))
	defer events.Close()

	var event pb.EventReceive
	for sequence := first; sequence < first+count; sequence++ {
		events.Receive(&event)
		if event.Sequence != uint64(sequence) || len(event.Body) != bodyBytes {
			harness.Fail("event %d has sequence %d and %d bytes", sequence, event.Sequence, len(event.Body))
		}
	}
}

func compareConcurrentReplays(remote, local *harness.Node, proxy *bucketProxy) {
	downloadedBefore := proxy.downloaded.Load()
	remoteRise := replayConcurrently(remote)
	localRise := replayConcurrently(local)

	record(figure{
		name:    fmt.Sprintf("Memory of %d replays at once, beyond that of local ones ÷ the cache", concurrentReplays),
		value:   megabytes(remoteRise - localRise),
		divisor: megabytes(cacheBytes),
		unit:    "MB",
		atMost:  1,
		remark: fmt.Sprintf("the peak rose by %.0f MB, and by %.0f MB with local events; %.0f MB were downloaded for %.0f MB",
			megabytes(remoteRise), megabytes(localRise), megabytes(proxy.downloaded.Load()-downloadedBefore),
			megabytes(int64(*replayMiB)*harness.MiB)),
	})
}

// replayConcurrently gives each subscriber another part of the channel. It returns how far the node's memory rose.
func replayConcurrently(node *harness.Node) int64 {
	emptyCaches(node)
	rise := node.TrackMemory()
	count := *replayMiB * eventsPerMiB / concurrentReplays

	var replays sync.WaitGroup
	for index := range concurrentReplays {
		replays.Go(func() { replay(node, 1+index*count, count) })
	}

	replays.Wait()
	return rise()
}

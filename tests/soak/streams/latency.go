package main

import (
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

const (
	queueInterval  = time.Millisecond
	queueBodyBytes = 100
	// What a message of the queue adds to the log, if it has an entry to itself.
	maxQueueLogBytes = queueBodyBytes + 150

	streamInterval = 10 * time.Millisecond
	// A second counts as one with packs if the log grew by this much more than the clients explain.
	minPackBytes = 128 * harness.KiB
)

type latencyRun struct {
	// In milliseconds.
	p50, p99, slowest float64
	packing           packingActivity
}

type packingActivity struct {
	seconds          int
	secondsWithPacks int
	// The original size of the events that were packed.
	megabytesPerSecond float64
}

// measureLatencies compares the time that a queue takes to confirm a send, with packing and without. In both cases
// another channel has a backlog of unpacked events, and gets a steady stream of new ones.
func measureLatencies() {
	g := newGenerator()
	body := func() []byte { return g.compressible(bodyBytes) }
	backlog := newLoad(rateBatches, rateBatchEvents, 1, body)
	streamBatchEvents := *streamRate / int(time.Second/streamInterval)
	stream := newLoad(1+rateBatches*rateBatchEvents/streamBatchEvents, streamBatchEvents, 1, body)
	footprint := backlog.measureFootprint()

	p50 := func(run latencyRun) float64 { return run.p50 }
	p99 := func(run latencyRun) float64 { return run.p99 }

	for _, size := range clusterSizes() {
		with, without := alternate(packingOn, packingOff, func(packing string) latencyRun { return runLatency(size, packing, backlog, stream, footprint) })

		var total packingActivity
		for _, run := range with {
			total.seconds += run.packing.seconds
			total.secondsWithPacks += run.packing.secondsWithPacks
		}

		remark := fmt.Sprintf("runs: %s ÷ %s; p50 %s ÷ %s; packs were written in %d of %d seconds, for about %.0f MB of events a second",
			spread(with, p99), spread(without, p99), number(median(with, p50)), number(median(without, p50)),
			total.secondsWithPacks, total.seconds, median(with, func(run latencyRun) float64 { return run.packing.megabytesPerSecond }))
		if total.secondsWithPacks*10 < total.seconds*8 {
			remark += "; **too few packs: raise --backlog or --stream-rate**"
		}

		record(figure{
			name:    "p99 of a queue's sends at 1,000 a second, with packing ÷ without, " + nodesText(size),
			value:   median(with, p99),
			divisor: median(without, p99),
			unit:    "ms",
			atMost:  2,
			remark:  remark,
		})
	}
}

func runLatency(size int, packing string, backlog, stream load, footprint footprint) (run latencyRun) {
	cluster := startCluster(size, packingOff)
	defer discard(cluster)
	backlog.send(cluster.Leader(), 1+*backlogMB*megabyte/(backlog.batchEvents*bodyBytes))
	restart(cluster, packing)
	leader := cluster.Leader()

	start := time.Now()
	total := warmUp + *duration
	var streamed atomic.Int64
	var queued atomic.Int64
	var others sync.WaitGroup

	others.Go(func() {
		stream.sendWhile(leader, &streamed, func(batch int) bool {
			time.Sleep(time.Until(start.Add(time.Duration(batch) * streamInterval)))
			return batch == 0 || time.Since(start) < total
		})
	})
	others.Go(func() {
		time.Sleep(warmUp)
		run.packing = watchPacking(footprint, func() float64 {
			clients := float64(streamed.Load())*footprint.original + float64(queued.Load()*maxQueueLogBytes)
			return float64(writtenBytes(leader)) - clients
		})
	})

	latencies := sendToQueue(leader, int(total/queueInterval), &queued)[warmUp/queueInterval:]
	others.Wait()

	run.p50 = percentile(latencies, 0.5)
	run.p99 = percentile(latencies, 0.99)
	run.slowest = percentile(latencies, 1)
	harness.Note("%s, %s: p50 %.2f, p99 %.2f, max %.1f ms; the stream got %.0f events/s; packs in %d of %d seconds",
		nodesText(size), packing, run.p50, run.p99, run.slowest, float64(streamed.Load())/total.Seconds(),
		run.packing.secondsWithPacks, run.packing.seconds)
	return run
}

// watchPacking samples the size of the packs that have been written, once a second.
func watchPacking(footprint footprint, packBytes func() float64) packingActivity {
	activity := packingActivity{seconds: int(duration.Seconds())}
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()

	first := packBytes()
	last := first
	for range activity.seconds {
		<-ticker.C
		current := packBytes()
		if current-last >= minPackBytes {
			activity.secondsWithPacks++
		}
		last = current
	}

	activity.megabytesPerSecond = max(0, last-first) / footprint.packed * bodyBytes / megabyte / float64(activity.seconds)
	return activity
}

// sendToQueue returns the milliseconds until each message was confirmed. A send does not wait for earlier ones, so a
// stall counts for every message that it delays.
func sendToQueue(node *harness.Node, count int, confirmed *atomic.Int64) []float64 {
	requests, writer := io.Pipe()
	defer writer.Close()
	start := time.Now()
	sentAt := make([]atomic.Int64, count)

	// The pipe blocks while the node does not read, which must not delay the times of later sends.
	pending := make(chan []byte, count)
	go func() {
		for request := range pending {
			// The reader of the results reports a broken stream.
			writer.Write(request)
		}
	}()

	go func() {
		defer close(pending)
		messages := []*pb.QueueMessage{{MessageID: "m", ClientID: clientID, Channel: "jobs", Body: make([]byte, queueBodyBytes)}}
		for index := range count {
			time.Sleep(time.Until(start.Add(time.Duration(index) * queueInterval)))
			sentAt[index].Store(int64(time.Since(start)))
			pending <- harness.AppendMessage(nil, &pb.QueuesUpstreamRequest{RequestID: strconv.Itoa(index), Messages: messages})
		}
	}()

	responses := node.Call("QueuesUpstream", requests)
	defer responses.Close()

	latencies := make([]float64, count)
	for range count {
		var response pb.QueuesUpstreamResponse
		responses.Receive(&response)
		if response.IsError || len(response.Results) != 1 || response.Results[0].IsError {
			harness.Fail("a message was rejected: %v", &response)
		}

		index := harness.Must(strconv.Atoi(response.RefRequestID))
		latencies[index] = milliseconds(time.Since(start) - time.Duration(sentAt[index].Load()))
		confirmed.Add(1)
	}
	return latencies
}

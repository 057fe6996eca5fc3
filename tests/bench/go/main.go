// Command load runs one workload of the benchmarks with a broker's Go client.
//
// It prints an empty line at the start of the measurement, and one line of JSON at its end.
package main

import (
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"time"
)

var (
	system   = flag.String("system", "kubemq", "the broker: kubemq, redis, asynq, nats, rabbitmq or kafka")
	address  = flag.String("address", "", "the broker's host and port")
	queue    = flag.String("queue", "", "the queue, stream or topic to create")
	size     = flag.Int("size", 1024, "the body size in bytes, at least 8")
	inFlight = flag.Int("in-flight", 1024, "the number of messages that are sent and not yet received")
	batch    = flag.Int("batch", 1, "the number of messages that are published at a time")
	warmUp   = flag.Duration("warm-up", time.Second, "how long to run before measuring")
	duration = flag.Duration("duration", 5*time.Second, "how long to measure")

	work        = flag.String("work", "end-to-end", "the workload: a key of the map workloads")
	connections = flag.Int("connections", 1, "the number of senders, workers or subscribers")
	count       = flag.Int("count", 0, "measure this many messages, without a warm-up, instead of for -duration")
	keys        = flag.Int("keys", 0, "the number of values that the tag tenant goes through; 0 sends no tag")
)

const (
	// How long the first message may take, and all of -count.
	waitTimeout  = time.Minute
	waitInterval = 2 * time.Millisecond
)

// A workload connects, starts goroutines that report to the meter, and returns.
var workloads = map[string]func(*meter){
	"end-to-end":    endToEnd,
	"senders":       senders,
	"unary-senders": senders,
	"workers":       workers,
	"fill":          fill,
	"quiet-tenant":  quietTenant,
	"fan-out":       fanOut,
	"requests":      requests,
	"produce":       produceRecords,
	"consume":       consumeRecords,
	"subscribe":     subscribeToRecords,
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func checked[T any](value T, err error) T {
	must(err)
	return value
}

// forSystem returns the choice for -system.
func forSystem[T any](choices map[string]T) T {
	choice, isKnown := choices[*system]
	if !isKnown {
		log.Fatalf("the workload %q has no client for the broker %q", *work, *system)
	}
	return choice
}

func randomBody() []byte {
	body := make([]byte, *size)
	rand.Read(body)
	return body
}

// repeat calls step in a new goroutine until the program exits.
func repeat(step func()) {
	go func() {
		for {
			step()
		}
	}()
}

func waitForMessages(m *meter, messages int) {
	deadline := time.Now().Add(waitTimeout)
	for m.messages.Load() < int64(messages) {
		if time.Now().After(deadline) {
			log.Fatalf("only %d of %d messages completed within %v", m.messages.Load(), messages, waitTimeout)
		}
		time.Sleep(waitInterval)
	}
}

// measure reports the messages that complete during wait.
func measure(m *meter, wait func()) {
	m.takeLatencies()
	before := m.messages.Load()
	from := time.Now()
	wait()

	messages := m.messages.Load() - before
	if messages == 0 {
		log.Fatal("no message completed during the measurement")
	}

	report := map[string]any{"messages": messages, "seconds": time.Since(from).Seconds()}
	if latencies := m.takeLatencies(); len(latencies) > 0 {
		slices.Sort(latencies)
		report["p50_us"] = latencies[len(latencies)/2].Microseconds()
		report["p99_us"] = latencies[len(latencies)*99/100].Microseconds()
		report["p999_us"] = latencies[len(latencies)*999/1000].Microseconds()
	}
	must(json.NewEncoder(os.Stdout).Encode(report))
}

func main() {
	flag.Parse()
	start, isKnown := workloads[*work]
	if !isKnown {
		log.Fatalf("unknown workload %q", *work)
	}

	if *batch < 1 || *inFlight%*batch != 0 {
		log.Fatal("-in-flight must be a multiple of -batch")
	}

	var m meter
	watchdog := time.AfterFunc(waitTimeout, func() { log.Fatal("timed out while connecting") })
	start(&m)
	watchdog.Stop()

	if *count > 0 {
		// The broker works ahead of the first message, and the caller must count that cost too.
		fmt.Println()
		waitForMessages(&m, 1)
		measure(&m, func() { waitForMessages(&m, *count) })
	} else {
		waitForMessages(&m, 1)
		time.Sleep(*warmUp)
		fmt.Println()
		measure(&m, func() { time.Sleep(*duration) })
	}

	// The caller reads this process's CPU time, and then closes its input.
	checked(io.Copy(io.Discard, os.Stdin))
}

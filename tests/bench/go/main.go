// Command load publishes, receives and acknowledges with a broker's usual Go client, for the benchmarks.
//
// Each batch in flight has a goroutine that waits for its confirmation. The program prints an empty line at the end of
// the warm-up, and one line of JSON at the end of the measurement.
package main

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

var (
	system   = flag.String("system", "kubemq", "the broker: kubemq, redis, nats, rabbitmq or kafka")
	address  = flag.String("address", "", "the broker's host and port")
	queue    = flag.String("queue", "", "the queue, stream or topic to create")
	size     = flag.Int("size", 1024, "the body size in bytes, at least 8")
	inFlight = flag.Int("in-flight", 1024, "the number of messages that are sent and not yet received")
	batch    = flag.Int("batch", 1, "the number of messages that are published at a time")
	warmUp   = flag.Duration("warm-up", time.Second, "how long to run before measuring")
	duration = flag.Duration("duration", 5*time.Second, "how long to measure")

	started = time.Now()
)

// The warm-up begins once a message has been received, which may take this long.
const firstMessageTimeout = time.Minute

// A client is connected to a broker on which the queue exists.
type client interface {
	// publish returns once the broker has confirmed all the messages.
	publish(bodies [][]byte)
	// consume passes each body to received and acknowledges it. It never returns.
	consume(received func(body []byte))
}

var clients = map[string]func() client{
	"kubemq":   connectKubeMQ,
	"redis":    connectRedis,
	"nats":     connectNATS,
	"rabbitmq": connectRabbitMQ,
	"kafka":    connectKafka,
}

// meter collects the time from the send of each message to its receipt.
type meter struct {
	sync.Mutex
	latencies []time.Duration
}

func (m *meter) record(body []byte) {
	latency := time.Since(started) - time.Duration(binary.LittleEndian.Uint64(body))

	m.Lock()
	defer m.Unlock()
	m.latencies = append(m.latencies, latency)
}

func (m *meter) take() []time.Duration {
	m.Lock()
	defer m.Unlock()
	taken := m.latencies
	m.latencies = nil
	return taken
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// fetchSize returns how many messages a consumer requests at a time.
func fetchSize() int {
	return max(*inFlight/2, 1)
}

// stampedBatch returns bodies that start with the current time.
func stampedBatch(template []byte) [][]byte {
	body := slices.Clone(template)
	binary.LittleEndian.PutUint64(body, uint64(time.Since(started)))
	return slices.Repeat([][]byte{body}, *batch)
}

// start keeps the messages in flight until the program exits.
func start(broker client, m *meter) {
	template := make([]byte, *size)
	rand.Read(template)

	senders := *inFlight / *batch
	window := make(chan struct{}, senders)
	for range senders {
		go func() {
			for {
				window <- struct{}{}
				broker.publish(stampedBatch(template))
			}
		}()
	}

	var received atomic.Int64
	go broker.consume(func(body []byte) {
		m.record(body)
		if received.Add(1)%int64(*batch) == 0 {
			<-window
		}
	})
}

func report(latencies []time.Duration, took time.Duration) {
	if len(latencies) == 0 {
		log.Fatal("no message completed after the warm-up")
	}

	slices.Sort(latencies)
	must(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"messages": len(latencies),
		"seconds":  took.Seconds(),
		"p50_us":   latencies[len(latencies)/2].Microseconds(),
		"p99_us":   latencies[len(latencies)*99/100].Microseconds(),
		"p999_us":  latencies[len(latencies)*999/1000].Microseconds(),
	}))
}

func main() {
	flag.Parse()
	connect, isKnown := clients[*system]
	if !isKnown {
		log.Fatalf("unknown broker %q", *system)
	}

	if *batch < 1 || *inFlight%*batch != 0 {
		log.Fatal("-in-flight must be a multiple of -batch")
	}

	watchdog := time.AfterFunc(firstMessageTimeout, func() { log.Fatal("no message completed within a minute") })
	var m meter
	start(connect(), &m)
	for len(m.take()) == 0 {
		time.Sleep(10 * time.Millisecond)
	}
	watchdog.Stop()

	time.Sleep(*warmUp)
	m.take()
	from := time.Now()
	fmt.Println()
	time.Sleep(*duration)
	report(m.take(), time.Since(from))

	// The caller reads this process's CPU time, and then closes its input.
	_, err := io.Copy(io.Discard, os.Stdin)
	must(err)
}

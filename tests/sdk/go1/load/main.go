// Command load publishes, polls and acknowledges with the unmodified kubemq-go v1 SDK, for `kubemq-bench table`.
//
// It prints an empty line at the end of the warm-up, and one line of JSON at the end of the measurement.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/kubemq-io/kubemq-go/queues_stream"
)

// With two consumers, one is served while the other's acknowledgement is stored.
const consumers = 2

// The SDK sleeps this long in a consumer's first poll. The warm-up begins after that.
const firstPollDelay = time.Second

var (
	port     = flag.Int("port", 0, "the gRPC port on this machine")
	queue    = flag.String("queue", "", "the queue")
	size     = flag.Int("size", 1024, "the body size in bytes, at least 8")
	inFlight = flag.Int("in-flight", 1024, "the number of messages that are sent and not yet received")
	warmUp   = flag.Duration("warm-up", time.Second, "how long to run before measuring")
	duration = flag.Duration("duration", 5*time.Second, "how long to measure")

	started = time.Now()
)

// meter collects the time from the send of each message to its receipt.
type meter struct {
	sync.Mutex
	latencies []time.Duration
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

func connect() *queues_stream.QueuesStreamClient {
	client, err := queues_stream.NewQueuesStreamClient(context.Background(),
		queues_stream.WithAddress("127.0.0.1", *port), queues_stream.WithClientId("go-load"))
	must(err)
	return client
}

func send(client *queues_stream.QueuesStreamClient) {
	body := make([]byte, *size)
	binary.LittleEndian.PutUint64(body, uint64(time.Since(started)))
	sent, err := client.Send(context.Background(), queues_stream.NewQueueMessage().SetChannel(*queue).SetBody(body))
	must(err)
	if sent.Results[0].IsError {
		log.Fatal(sent.Results[0].Error)
	}
}

func consume(window <-chan struct{}, m *meter) {
	client := connect()
	for {
		request := queues_stream.NewPollRequest().SetChannel(*queue).SetMaxItems(max(*inFlight/consumers, 1)).SetWaitTimeout(1000)
		response, err := client.Poll(context.Background(), request)
		must(err)
		if len(response.Messages) == 0 {
			continue
		}
		must(response.AckAll())
		now := time.Since(started)
		m.Lock()
		for _, message := range response.Messages {
			m.latencies = append(m.latencies, now-time.Duration(binary.LittleEndian.Uint64(message.Body)))
			<-window
		}
		m.Unlock()
	}
}

func main() {
	flag.Parse()
	window := make(chan struct{}, *inFlight)
	producer := connect()
	// The first send opens the stream, and the SDK does not expect two sends to do that concurrently.
	window <- struct{}{}
	send(producer)
	for range *inFlight {
		go func() {
			for {
				window <- struct{}{}
				send(producer)
			}
		}()
	}
	var m meter
	for range consumers {
		go consume(window, &m)
	}

	time.Sleep(firstPollDelay + *warmUp)
	m.take()
	from := time.Now()
	fmt.Println()
	time.Sleep(*duration)
	latencies := m.take()
	seconds := time.Since(from).Seconds()
	if len(latencies) == 0 {
		log.Fatal("no message completed after the warm-up")
	}
	slices.Sort(latencies)
	must(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"messages": len(latencies),
		"seconds":  seconds,
		"p50_us":   latencies[len(latencies)/2].Microseconds(),
		"p99_us":   latencies[len(latencies)*99/100].Microseconds(),
		"p999_us":  latencies[len(latencies)*999/1000].Microseconds(),
	}))
	// The caller reads this process's CPU time, and then closes its input.
	_, err := io.Copy(io.Discard, os.Stdin)
	must(err)
}

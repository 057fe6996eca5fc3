// subscriber CHANNEL FILE handles stored events in order, and keeps the last handled sequence in FILE.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/kubemq-io/kubemq-go"

	"examples/cluster"
)

const pingInterval = time.Second

var (
	channel    = os.Args[1]
	checkpoint = os.Args[2]
)

// Your work goes here. It may run twice for one order.
func handle(order string) error {
	time.Sleep(100 * time.Millisecond)
	_, err := fmt.Println("handled", order)
	return err
}

func loadCheckpoint() (int, error) {
	text, err := os.ReadFile(checkpoint)
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}

	return strconv.Atoi(strings.TrimSpace(string(text)))
}

func saveCheckpoint(sequence uint64) error {
	if err := os.WriteFile(checkpoint+".new", fmt.Append(nil, sequence), 0o644); err != nil {
		return err
	}
	return os.Rename(checkpoint+".new", checkpoint)
}

// The SDK has no keepalive, so only a ping tells a frozen node from an idle channel.
func ping(ctx context.Context, client *kubemq.Client) error {
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()

	_, err := client.Ping(ctx)
	return err
}

func subscribe(stop context.Context) error {
	last, err := loadCheckpoint()
	if err != nil {
		return err
	}

	// The client closes when its context is canceled.
	ctx, cancel := context.WithCancel(stop)
	defer cancel()

	// WithAutoReconnect stays off: it would repeat the first start position, at the same node.
	client, err := kubemq.NewClient(ctx, kubemq.WithAddress(cluster.NextNode()), kubemq.WithClientId("go-subscriber"))
	if err != nil {
		return err
	}

	failures := make(chan error, 1)
	events, err := client.SubscribeToEventsStore(ctx, channel, "", failures, kubemq.StartFromSequence(last+1))

	for err == nil && stop.Err() == nil {
		select {
		case event := <-events:
			if err = handle(string(event.Body)); err == nil {
				err = saveCheckpoint(event.Sequence)
			}
		case <-time.After(pingInterval):
			err = ping(ctx, client)
		case err = <-failures:
		case <-stop.Done():
		}
	}

	return err
}

func main() {
	cluster.RunUntilStopped(subscribe)
}

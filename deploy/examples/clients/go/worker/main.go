// worker CHANNEL handles each message of a queue, and then acknowledges it.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	queues "github.com/kubemq-io/kubemq-go/queues_stream"

	"examples/cluster"
)

const pollWaitMillis = 2000

var channel = os.Args[1]

// Your work goes here. It may run twice for one order.
func handle(order string) error {
	time.Sleep(100 * time.Millisecond)
	_, err := fmt.Println("handled", order)
	return err
}

func poll(ctx context.Context, client *queues.QueuesStreamClient, queue string) (*queues.PollResponse, error) {
	return client.Poll(ctx, queues.NewPollRequest().SetChannel(queue).SetMaxItems(1).SetWaitTimeout(pollWaitMillis))
}

func workOnce(ctx context.Context, client *queues.QueuesStreamClient) error {
	response, err := poll(ctx, client, channel)
	if err != nil || !response.HasMessages() {
		return err
	}

	if err := handle(string(response.Messages[0].Body)); err != nil {
		log.Println("handler failed:", err)
		return response.NAckAll()
	}
	return response.AckAll()
}

func work(stop context.Context) error {
	// This context is not derived from stop, or a signal would close the stream before the last ack.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	client, err := queues.NewQueuesStreamClient(ctx, queues.WithAddress(cluster.NextNode()), queues.WithClientId("go-worker"))
	if err != nil {
		return err
	}
	// Closing the client also releases a message whose response came too late for the SDK.
	defer client.Close()

	for stop.Err() == nil {
		if err := workOnce(ctx, client); err != nil {
			return err
		}
	}

	// AckAll only buffers its request. A poll, here of an empty queue, returns after the earlier acks are applied.
	_, err = poll(ctx, client, channel+".flush")
	return err
}

func main() {
	cluster.RunUntilStopped(work)
}

package shop

import (
	"context"
	"testing"
	"time"

	"github.com/kubemq-io/kubemq-go"
)

func TestAnOrderArrives(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	client, err := kubemq.NewClient(ctx,
		kubemq.WithAddress(broker.Addr().String(), int(broker.Port())), kubemq.WithClientId("test"))
	if err != nil {
		t.Fatal(err)
	}

	// The tests share the broker, so each uses channels of its own.
	channel := t.Name()
	sent, err := client.NewQueueMessage().SetChannel(channel).SetBody([]byte("one espresso")).Send(ctx)
	if err != nil || sent.IsError {
		t.Fatal(err, sent)
	}

	request := client.NewReceiveQueueMessagesRequest().SetChannel(channel)
	received, err := request.SetMaxNumberOfMessages(1).SetWaitTimeSeconds(10).Send(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if len(received.Messages) != 1 || string(received.Messages[0].Body) != "one espresso" {
		t.Fatalf("received %v", received.Messages)
	}
}

package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kubemq-io/kubemq-go"

	"kubemq-tests/soak/harness"
)

// After this long, a sender gives up on its message and its node.
const sendTimeout = 3 * time.Second

var clients atomic.Int64

// newClientID returns an id without a saved offset, which could override a subscriber's start position.
func newClientID() string {
	return fmt.Sprintf("soak-%d", clients.Add(1))
}

// connect returns a client of the Go SDK, which connects at its first call and closes when the context ends.
func connect(ctx context.Context, node *harness.Node) *kubemq.Client {
	return connectAs(ctx, node, newClientID())
}

func connectAs(ctx context.Context, node *harness.Node, clientID string) *kubemq.Client {
	// The SDK would fail here if the context had ended already.
	connection, cancel := context.WithCancel(context.Background())
	defer context.AfterFunc(ctx, cancel)

	address := kubemq.WithAddress(harness.Host, node.GRPCPort)
	return harness.Must(kubemq.NewClient(connection, address, kubemq.WithClientId(clientID)))
}

package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const reconnectBackoff = 200 * time.Millisecond

// session is one connection of an application. Its context ends when the application must stop.
type session struct {
	context.Context
	node *harness.Node
	// The application counts its messages here.
	messages *atomic.Int64
}

// sleep returns false if the session ends first.
func (s session) sleep(duration time.Duration) bool {
	select {
	case <-s.Done():
		return false
	case <-time.After(duration):
		return true
	}
}

// sendInTurns sends to one channel after another, with one message in flight and at most `rate` a second.
func (s session) sendInTurns(channels []*ledger.Channel, rate int, send func(index int, body []byte) error) error {
	ticker := time.NewTicker(time.Second / time.Duration(rate))
	defer ticker.Stop()

	for s.Err() == nil {
		index := int(s.messages.Load()) % len(channels)
		if err := channels[index].Send(func(body []byte) error { return send(index, body) }); err != nil {
			return err
		}

		s.messages.Add(1)
		<-ticker.C
	}
	return nil
}

// application is a client that connects to the next node whenever `run` returns, as it would behind a load balancer.
// It returns errors of the connection, and passes errors of the ledger to harness.Check.
type application struct {
	name       string
	run        func(session) error
	messages   atomic.Int64
	reconnects atomic.Int64
	lastError  atomic.Value
	isRunning  atomic.Bool
}

func (a *application) supervise(ctx context.Context, cluster harness.Cluster, turn int) {
	defer a.isRunning.Store(false)

	for ; ctx.Err() == nil; turn++ {
		connection, cancel := context.WithCancel(ctx)
		err := a.run(session{connection, cluster[turn%len(cluster)], &a.messages})
		cancel()

		if err != nil && ctx.Err() == nil {
			a.reconnects.Add(1)
			a.lastError.Store(err.Error())
			time.Sleep(reconnectBackoff)
		}
	}
}

// applications start and stop together.
type applications struct {
	list      []*application
	cancel    context.CancelFunc
	isRunning atomic.Bool
}

func (a *applications) add(name string, run func(session) error) {
	a.list = append(a.list, &application{name: name, run: run})
}

func (a *applications) start(cluster harness.Cluster) {
	ctx, cancel := context.WithCancel(context.Background())
	a.cancel = cancel
	a.isRunning.Store(true)

	for index, application := range a.list {
		application.isRunning.Store(true)
		go application.supervise(ctx, cluster, index)
	}
}

func (a *applications) stop() {
	a.isRunning.Store(false)
	a.cancel()

	harness.Wait(func() error {
		for _, application := range a.list {
			if application.isRunning.Load() {
				return fmt.Errorf("%s is still in a call", application.name)
			}
		}
		return nil
	})
}

// progressed returns a condition that holds once every application has counted another message.
func (a *applications) progressed() func() error {
	var before []int64
	for _, application := range a.list {
		before = append(before, application.messages.Load())
	}

	return func() error {
		for index, application := range a.list {
			if application.messages.Load() == before[index] {
				return fmt.Errorf("%s is stuck; its last error: %v", application.name, application.lastError.Load())
			}
		}
		return nil
	}
}

func (a *applications) report() {
	for _, application := range a.list {
		fmt.Printf("%-28s %10d %10d\n", application.name, application.messages.Load(), application.reconnects.Load())
	}
}

// dawdle slows a consumer down while the senders run, so that it falls behind but drains quickly.
func (s *soak) dawdle(c session, duration time.Duration) {
	if duration > 0 && s.senders.isRunning.Load() {
		c.sleep(duration)
	}
}

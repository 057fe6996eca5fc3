package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kubemq-io/kubemq-go"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const (
	eventChannels     = 24
	channelsPerSender = 8
	eventBytes        = 1000
	// Events a second from each sender.
	eventRate      = 16
	replayInterval = 2 * time.Second
)

// addEvents adds stored events that arrive interleaved and are kept for the whole run.
func addEvents(s *soak) {
	var channels []*ledger.Channel
	for number := range eventChannels {
		channels = append(channels, s.newChannel(fmt.Sprintf("history.%d", number), eventBytes))
	}
	s.retained = append(s.retained, channels...)

	for own := range slices.Chunk(channels, channelsPerSender) {
		s.senders.add("sender from "+own[0].Name, func(c session) error { return sendEvents(c, own) })
		addSubscriber(s, "subscriber", own[0], 0)
	}
	addSubscriber(s, "slow subscriber", channels[1], time.Second)
	s.resumed = channels[2]

	turn := 0
	s.consumers.add("event replays", func(c session) error {
		turn++
		// The second term varies the node that a channel is read from.
		channel := channels[(turn+turn/eventChannels)%eventChannels]
		count, err := replayEvents(c, c.node, channel)
		c.messages.Add(int64(count))

		c.sleep(replayInterval)
		return err
	})

	s.replays = append(s.replays, replay{"stored events", func(node *harness.Node) (int, error) {
		ctx, cancel := harness.Context()
		defer cancel()
		return replayEvents(ctx, node, channels...)
	}})
}

func sendEvents(c session, channels []*ledger.Channel) error {
	client := connect(c, c.node)

	return c.sendInTurns(channels, eventRate, func(index int, body []byte) error {
		ctx, cancel := context.WithTimeout(c, sendTimeout)
		defer cancel()

		result, err := client.NewEventStore().SetChannel(channels[index].Name).SetBody(body).Send(ctx)
		if err != nil {
			return err
		}
		return result.Err
	})
}

// addSubscriber adds a subscriber that keeps its own position, and takes the given time for each event.
func addSubscriber(s *soak, name string, channel *ledger.Channel, handlingTime time.Duration) {
	reader := channel.NewSubscriber()
	s.drained = append(s.drained, reader.Drained)

	s.consumers.add(name+" of "+channel.Name, func(c session) error {
		receive := subscribe(c, c.node, channel, reader)
		for {
			if err := receive(); err != nil {
				return err
			}

			c.messages.Add(1)
			s.dawdle(c, handlingTime)
		}
	})
}

// addResumingSubscriber adds a slow subscriber that reconnects as the newer SDKs do: under the same client id, at the
// sequence after its last handled event. Its saved offset is far ahead of that.
func addResumingSubscriber(s *soak) {
	channel := s.resumed
	reader := channel.NewSubscriber()
	s.drained = append(s.drained, reader.Drained)
	var clientID string

	s.consumers.add("resumer of "+channel.Name, func(c session) error {
		// A repeated first position would count as a constant start.
		if c.messages.Load() == 0 {
			clientID = newClientID()
		}

		failures := make(chan error, 1)
		first := reader.NextSequence()
		start := kubemq.StartFromSequence(int(first))
		client := connectAs(c, c.node, clientID)
		events := harness.Must(client.SubscribeToEventsStore(c, channel.Name, "", failures, start))

		for {
			select {
			case event := <-events:
				// The saved offset wins if it is before the requested sequence.
				if event.Sequence < first {
					continue
				}
				if err := reader.Receive(event.Sequence, event.Body); err != nil {
					harness.Fail("resuming subscriber on node %s: %v", c.node.Name, err)
				}

				c.messages.Add(1)
				s.dawdle(c, time.Second)
			case err := <-failures:
				return err
			case <-c.Done():
				return c.Err()
			}
		}
	})
}

// replayEvents reads what has been sent to the channels so far, one channel after another.
func replayEvents(ctx context.Context, node *harness.Node, channels ...*ledger.Channel) (int, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	count := 0
	for _, channel := range channels {
		sent := channel.Sent()
		reader := channel.NewReplay()
		receive := subscribe(ctx, node, channel, reader)

		for ; reader.Reached(sent) != nil; count++ {
			if err := receive(); err != nil {
				return count, fmt.Errorf("replay on node %s: %w: %w", node.Name, reader.Reached(sent), err)
			}
		}
	}
	return count, nil
}

// subscribe starts at the reader's position, and returns a function that passes the next event to the reader.
func subscribe(ctx context.Context, node *harness.Node, channel *ledger.Channel, reader *ledger.Reader) func() error {
	failures := make(chan error, 1)
	start := kubemq.StartFromSequence(int(reader.NextSequence()))
	events := harness.Must(connect(ctx, node).SubscribeToEventsStore(ctx, channel.Name, "", failures, start))

	return func() error {
		select {
		case event := <-events:
			if err := reader.Receive(event.Sequence, event.Body); err != nil {
				harness.Fail("subscriber on node %s: %v", node.Name, err)
			}
			return nil
		case err := <-failures:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

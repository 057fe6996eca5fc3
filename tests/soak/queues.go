package main

import (
	"context"
	"errors"
	"time"

	"github.com/kubemq-io/kubemq-go/queues_stream"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const (
	pollMessages         = 8
	pollWaitMilliseconds = 500
	// A fault can release a batch whose acknowledgement is on its way, and the next one.
	maxInFlight = 2 * pollMessages
)

type queueOptions struct {
	name      string
	bodyBytes int
	// Messages a second.
	rate int
	// The time that the worker takes for a batch.
	handlingTime time.Duration
}

// addQueues adds busy queues, whose dead bytes surround all that is retained, and a queue with a growing backlog.
func addQueues(s *soak) {
	addQueue(s, queueOptions{name: "uploads", bodyBytes: 128 * harness.KiB, rate: 6})
	addQueue(s, queueOptions{name: "jobs", bodyBytes: 16 * harness.KiB, rate: 12})
	addQueue(s, queueOptions{name: "backlog", bodyBytes: 200, rate: 8, handlingTime: 2 * time.Second})

	s.drained = append(s.drained, func() error { return s.cluster.Expect("kubemq_queue_depth", 0) })
}

func addQueue(s *soak, options queueOptions) {
	queue := s.newChannel(options.name, options.bodyBytes)
	worker := queue.NewWorker()
	s.drained = append(s.drained, worker.Drained)
	s.onDrained = append(s.onDrained, worker.Settle)
	s.onFault = append(s.onFault, func() { worker.Excuse(maxInFlight) })

	s.senders.add("sender to "+queue.Name, func(c session) error { return sendToQueue(c, queue, options.rate) })
	s.consumers.add("worker of "+queue.Name, func(c session) error {
		worker.Excuse(maxInFlight)

		return poll(c, queue.Name, func(batch []*queues_stream.QueueMessage) {
			for _, message := range batch {
				harness.Check(worker.Receive(message.Attributes.Sequence, message.Body))
				c.messages.Add(1)
			}
			s.dawdle(c, options.handlingTime)
		})
	})
}

func sendToQueue(c session, queue *ledger.Channel, rate int) error {
	client := connect(c, c.node)

	return c.sendInTurns([]*ledger.Channel{queue}, rate, func(_ int, body []byte) error {
		ctx, cancel := context.WithTimeout(c, sendTimeout)
		defer cancel()

		result, err := client.NewQueueMessage().SetChannel(queue.Name).SetBody(body).Send(ctx)
		if err == nil && result.IsError {
			return errors.New(result.Error)
		}
		return err
	})
}

// poll handles and acknowledges batches. It closes the connection after any error, because the SDK discards a late
// response, whose messages would stay in flight.
func poll(c session, queue string, handle func([]*queues_stream.QueueMessage)) error {
	// Canceling a poll causes a data race in the SDK, so this context ends only between polls.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	address := queues_stream.WithAddress(harness.Host, c.node.GRPCPort)
	client := harness.Must(queues_stream.NewQueuesStreamClient(ctx, address, queues_stream.WithClientId(newClientID())))
	defer client.Close()

	for c.Err() == nil {
		request := queues_stream.NewPollRequest().SetChannel(queue).SetMaxItems(pollMessages)
		response, err := client.Poll(ctx, request.SetWaitTimeout(pollWaitMilliseconds))
		if err != nil {
			return err
		}

		if response.HasMessages() {
			handle(response.Messages)
			if err := response.AckAll(); err != nil {
				return err
			}
		}
	}
	return nil
}

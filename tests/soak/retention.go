package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const (
	sessionBytes = 200
	// Records a second.
	sessionRate      = 15
	sessionRetention = 30 * time.Second
	// The topic grows while its oldest records are expiring.
	growthDelay = sessionRetention + 5*time.Second

	clickBytes     = 3000
	clickRate      = 20
	clickSizeLimit = 256 * harness.KiB
	// At rest, a partition exceeds its limit by at most one full pack and some smaller amounts.
	maxExcessBytes = 5 * harness.MiB
)

// addExpiringKeys adds a topic with `compact,delete` that gains a partition.
func addExpiringKeys(s *soak) {
	config := map[string]string{
		"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": "0",
		"retention.ms": fmt.Sprint(sessionRetention.Milliseconds()),
	}
	t := s.newLimitedTopic("sessions", config, ledger.Limits{Age: sessionRetention, IsCompacted: true})
	t.partitions = []*ledger.Channel{s.newChannel("sessions~0", sessionBytes), s.newChannel("sessions~1", sessionBytes)}
	growsAt := time.Now().Add(growthDelay)

	s.senders.add("sessions producer", func(c session) error {
		if time.Now().Before(growsAt) {
			ctx, cancel := context.WithDeadline(c, growsAt)
			defer cancel()
			return t.produceKeyed(session{ctx, c.node, c.messages}, t.partitions[:1], sessionRate)
		}

		// A restore may have undone it.
		if err := t.grow(c); err != nil {
			return err
		}
		return t.produceKeyed(c, t.partitions, sessionRate)
	})
}

// addSizeLimit adds a topic with `retention.bytes`.
func addSizeLimit(s *soak) {
	config := map[string]string{"retention.bytes": fmt.Sprint(clickSizeLimit)}
	t := s.newLimitedTopic("clicks", config, ledger.Limits{Bytes: clickSizeLimit})
	t.partitions = []*ledger.Channel{s.newChannel("clicks", clickBytes)}

	s.senders.add("clicks producer", func(c session) error { return t.produceKeyed(c, t.partitions, clickRate) })

	s.drained = append(s.drained, func() error {
		ctx, cancel := harness.Context()
		defer cancel()

		table := t.partitions[0].NewTable()
		if _, err := t.readTable(ctx, 0, table); err != nil {
			return err
		}
		return table.Within(clickSizeLimit + maxExcessBytes)
	})
}

// newLimitedTopic creates a topic with one partition. Its replays may miss only records that are beyond the limits.
func (s *soak) newLimitedTopic(name string, config map[string]string, limits ledger.Limits) *topic {
	t := &topic{cluster: s.cluster, name: name}
	harness.Wait(func() error { return t.create(name, 1, config) })

	s.consumers.add(name+" replays", func(c session) error {
		defer c.sleep(replayInterval)

		for number, partition := range t.partitions {
			if partition.Sent() == 0 {
				continue
			}

			table := partition.NewTable()
			count, err := t.readTable(c, number, table)
			c.messages.Add(int64(count))
			harness.Check(table.Retained(limits))
			if err != nil {
				return err
			}
		}
		return nil
	})
	return t
}

func (t *topic) produceKeyed(c session, partitions []*ledger.Channel, rate int) error {
	client := t.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	defer client.Close()

	return c.sendInTurns(partitions, rate, func(index int, body []byte) error {
		return client.ProduceSync(c, t.keyedRecord(index, body)).FirstErr()
	})
}

// grow gives the topic all its partitions, unless it has them.
func (t *topic) grow(ctx context.Context) error {
	client := t.connect()
	defer client.Close()

	request := kmsg.NewPtrCreatePartitionsRequest()
	request.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: t.name, Count: int32(len(t.partitions))}}
	response, err := request.RequestWith(ctx, client)
	if err != nil {
		return err
	}

	if err := kerr.ErrorForCode(response.Topics[0].ErrorCode); !errors.Is(err, kerr.InvalidPartitions) {
		return err
	}
	return nil
}

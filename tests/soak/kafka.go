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
	partitionCount = 24
	recordBytes    = 2000
	// Records a second.
	recordRate        = 20
	maxReplayInterval = 15 * time.Second
	groupPollInterval = 500 * time.Millisecond
)

// topic has a client of franz-go for each application. The library finds the nodes and reconnects by itself.
type topic struct {
	cluster harness.Cluster
	name    string
	// These apply to all its clients.
	options    []kgo.Opt
	partitions []*ledger.Channel
}

// addKafka adds a partitioned topic with an idempotent producer, a group of two, and consumers that start from offset 0.
func addKafka(s *soak) {
	t := s.newTopic("orders", partitionCount, recordBytes)

	s.senders.add("Kafka producer", t.produce)
	t.addGroup(s, "Kafka group member 1", "Kafka group member 2")

	s.consumers.add("Kafka replays", func(c session) error {
		count, err := t.replay(c)
		c.messages.Add(int64(count))

		// The interval grows with the topic, to limit the load.
		c.sleep(min(replayInterval+time.Duration(count)*time.Millisecond, maxReplayInterval))
		return err
	})
}

// newTopic creates a topic whose records are all retained, and replayed after each round.
func (s *soak) newTopic(name string, partitions, bodyBytes int, options ...kgo.Opt) *topic {
	t := &topic{cluster: s.cluster, name: name, options: options}
	harness.Wait(func() error { return t.create(name, int32(partitions), nil) })

	for number := range partitions {
		channel := name
		if partitions > 1 {
			channel = fmt.Sprintf("%s~%d", name, number)
		}
		t.partitions = append(t.partitions, s.newChannel(channel, bodyBytes))
	}
	s.retained = append(s.retained, t.partitions...)

	s.replays = append(s.replays, replay{"the topic " + name, func(*harness.Node) (int, error) {
		ctx, cancel := harness.Context()
		defer cancel()
		return t.replay(ctx)
	}})
	return t
}

func (t *topic) addGroup(s *soak, members ...string) {
	var readers []*ledger.Reader
	for _, partition := range t.partitions {
		reader := partition.NewGroup()
		readers = append(readers, reader)
		s.drained = append(s.drained, reader.Drained)
	}

	for _, member := range members {
		s.consumers.add(member, func(c session) error { return t.consumeInGroup(c, readers) })
	}
}

func (t *topic) connect(options ...kgo.Opt) *kgo.Client {
	var addresses []string
	for _, node := range t.cluster {
		addresses = append(addresses, harness.Address(node.KafkaPort))
	}

	options = append(options,
		kgo.SeedBrokers(addresses...),
		// On a busy machine, a large fetch could time out again and again.
		kgo.RequestTimeoutOverhead(waitTimeout),
		// The defaults would spend most of the time between two faults waiting.
		kgo.RetryBackoffFn(func(int) time.Duration { return reconnectBackoff }),
		kgo.MetadataMinAge(time.Second),
		kgo.FetchMaxWait(time.Second),
	)
	options = append(options, variedBatches()...)
	return harness.Must(kgo.NewClient(append(options, t.options...)...))
}

func (t *topic) create(name string, partitions int32, config map[string]string) error {
	ctx, cancel := harness.Context()
	defer cancel()
	client := t.connect()
	defer client.Close()

	wanted := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: -1}
	for key, value := range config {
		wanted.Configs = append(wanted.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
	}

	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{wanted}
	response, err := request.RequestWith(ctx, client)
	if err != nil {
		return err
	}

	// An attempt without a response may have created it.
	if err := kerr.ErrorForCode(response.Topics[0].ErrorCode); !errors.Is(err, kerr.TopicAlreadyExists) {
		return err
	}
	return nil
}

func (t *topic) produce(c session) error {
	client := t.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	defer client.Close()

	return c.sendInTurns(t.partitions, recordRate, func(index int, body []byte) error {
		return client.ProduceSync(c, &kgo.Record{Topic: t.name, Partition: int32(index), Value: body}).FirstErr()
	})
}

// consumeInGroup commits only what it has handled.
func (t *topic) consumeInGroup(c session, readers []*ledger.Reader) error {
	client := t.connect(
		kgo.ConsumeTopics(t.name), kgo.ConsumerGroup(t.name+"-readers"), kgo.DisableAutoCommit(),
		kgo.SessionTimeout(10*time.Second), kgo.HeartbeatInterval(time.Second), kgo.RebalanceTimeout(10*time.Second),
	)
	defer client.Close()

	for c.sleep(groupPollInterval) {
		count, err := fetch(c, client, readers)
		c.messages.Add(int64(count))
		if err != nil {
			return err
		}

		// A commit fails during a rebalance. Leaving the group for that would cause the next one.
		err = client.CommitUncommittedOffsets(c)
		if err != nil && !errors.Is(err, kerr.RebalanceInProgress) && !errors.Is(err, kerr.IllegalGeneration) {
			return err
		}
	}
	return nil
}

// replay reads what has been produced so far, with the default sizes for a fetch.
func (t *topic) replay(ctx context.Context) (int, error) {
	var readers []*ledger.Reader
	var sent []int
	for _, partition := range t.partitions {
		readers = append(readers, partition.NewReplay())
		sent = append(sent, partition.Sent())
	}

	client := t.connect(kgo.ConsumeTopics(t.name))
	defer client.Close()

	total := 0
	for index, reader := range readers {
		for reader.Reached(sent[index]) != nil {
			count, err := fetch(ctx, client, readers)
			total += count
			if err != nil {
				return total, errors.Join(reader.Reached(sent[index]), err)
			}
		}
	}
	return total, nil
}

// fetch passes the next records to the readers of their partitions.
func fetch(ctx context.Context, client *kgo.Client, readers []*ledger.Reader) (int, error) {
	fetches := client.PollFetches(ctx)
	fetches.EachRecord(func(record *kgo.Record) {
		harness.Check(readers[record.Partition].Receive(uint64(record.Offset+1), record.Value))
	})
	return fetches.NumRecords(), fetches.Err()
}

package main

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const (
	paymentPartitions = 3
	paymentBytes      = 500
	// Each transaction has this many batches in each partition of both topics.
	batchesPerPartition = 2
	recordsPerBatch     = 2
	abortEvery          = 3
	// A transaction stays open this long, so that most faults interrupt one and readers wait behind it.
	openDuration = 400 * time.Millisecond
)

// addTransactions adds a producer whose transactions write to two topics. Kafka consumers and native subscribers read
// both. One topic has a single partition, because only then is it the same channel for both kinds of reader.
func addTransactions(s *soak) {
	readCommitted := kgo.FetchIsolationLevel(kgo.ReadCommitted())
	payments := s.newTopic("payments", paymentPartitions, paymentBytes, readCommitted)
	receipts := s.newTopic("receipts", 1, paymentBytes, readCommitted)

	s.senders.add("transactional producer", func(c session) error { return produceTransactions(c, payments, receipts) })

	payments.addGroup(s, "payments group")
	addSubscriber(s, "subscriber", payments.partitions[1], 0)
	addSubscriber(s, "subscriber", receipts.partitions[0], 0)

	s.replays = append(s.replays, replay{"the events of receipts", func(node *harness.Node) (int, error) {
		ctx, cancel := harness.Context()
		defer cancel()
		return replayEvents(ctx, node, receipts.partitions...)
	}})
}

// produceTransactions returns at the first error. The next session then fences this one, and aborts what it left open.
func produceTransactions(c session, topics ...*topic) error {
	client := topics[0].connect(kgo.TransactionalID("checkout"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()

	for number := 1; c.Err() == nil; number++ {
		if err := transact(c, client, topics, number%abortEvery == 0); err != nil {
			return err
		}
	}
	return nil
}

func transact(c session, client *kgo.Client, topics []*topic, aborts bool) error {
	if err := client.BeginTransaction(); err != nil {
		return err
	}

	transaction := new(ledger.Transaction)
	for range batchesPerPartition {
		var records []*kgo.Record
		for _, t := range topics {
			for index, partition := range t.partitions {
				for range recordsPerBatch {
					records = append(records, &kgo.Record{Topic: t.name, Partition: int32(index), Value: transaction.Add(partition)})
				}
			}
		}

		if err := client.ProduceSync(c, records...).FirstErr(); err != nil {
			return err
		}
		c.sleep(openDuration / batchesPerPartition)
	}

	if aborts {
		return client.EndTransaction(c, kgo.TryAbort)
	}

	err := transaction.Commit(func() error { return client.EndTransaction(c, kgo.TryCommit) })
	if err == nil {
		c.messages.Add(1)
	}
	return err
}

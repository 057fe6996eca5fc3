// The client of `tests/bench/kafka --transactions`. Its arguments are BOOTSTRAP TOPIC DURATION…, and it prints the
// transactions per second for each duration.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	. "runner/settings"
)

const (
	partitions            = 3
	recordsPerTransaction = 10
	recordBytes           = 1024
	retryBackoff          = 10 * time.Millisecond
)

var ctx = context.Background()

func main() {
	client := Must(kgo.NewClient(
		kgo.SeedBrokers(Brokers...),
		kgo.TransactionalID(Topic),
		kgo.DefaultProduceTopic(Topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		// Each transaction is sent at once, in one batch for each partition.
		kgo.ManualFlushing(),
		// Apache Kafka rejects requests while it completes the previous transaction. The defaults would measure the backoff.
		kgo.RetryBackoffFn(func(int) time.Duration { return retryBackoff }),
		kgo.ConcurrentTransactionsBackoff(retryBackoff),
		kgo.MetadataMinAge(retryBackoff),
	))
	Must(kadm.NewClient(client).CreateTopic(ctx, partitions, -1, nil, Topic))

	value := make([]byte, recordBytes)
	rand.Read(value)

	// The first transaction may wait for the creation of a coordinator.
	transact(client, value)
	total := 1

	for _, argument := range os.Args[3:] {
		duration := Must(time.ParseDuration(argument))
		started := time.Now()
		count := 0
		for ; time.Since(started) < duration; count++ {
			transact(client, value)
		}

		fmt.Println(float64(count) / time.Since(started).Seconds())
		total += count
	}

	expectCommitted(total * recordsPerTransaction)
}

func transact(client *kgo.Client, value []byte) {
	Check(client.BeginTransaction())

	produced := kgo.AbortingFirstErrPromise(client)
	for index := range int32(recordsPerTransaction) {
		client.Produce(ctx, &kgo.Record{Partition: index % partitions, Value: value}, produced.Promise())
	}
	Check(client.Flush(ctx))
	Check(produced.Err())

	Check(client.EndTransaction(ctx, kgo.TryCommit))
}

// expectCommitted reads the records back, so that only transactions that took effect are counted.
func expectCommitted(expected int) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	client := Must(kgo.NewClient(
		kgo.SeedBrokers(Brokers...), kgo.ConsumeTopics(Topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		// A broker whose partitions are exhausted must not hold up the others.
		kgo.FetchMaxWait(100*time.Millisecond),
	))

	received := 0
	for received < expected && ctx.Err() == nil {
		received += client.PollFetches(ctx).NumRecords()
	}

	if received != expected {
		log.Panicf("%d records were committed, but %d were read", expected, received)
	}
}

// The consume-transform-produce loop of tests/transactions with franz-go. Topic is its output, group and transactional id.
package main

import (
	"context"
	"log"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"

	. "runner/settings"
)

const (
	input      = "numbers"
	abortEvery = 5
)

var ctx = context.Background()

func main() {
	session := Must(kgo.NewGroupTransactSession(
		kgo.SeedBrokers(Brokers...),
		kgo.TransactionalID(Topic),
		kgo.DefaultProduceTopic(Topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumeTopics(input),
		kgo.ConsumerGroup(Topic),
		kgo.InstanceID(Topic),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.WithLogger(kgo.BasicLogger(log.Writer(), kgo.LogLevelWarn, nil)),
	))

	// This aborts the killed process's transaction, whose pending offsets would block the consumer until its timeout.
	_, _, err := session.Client().ProducerID(ctx)
	Check(err)

	for transactions := 0; ; {
		fetches := session.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { log.Println("fetch failed:", err) })

		if fetches.NumRecords() > 0 {
			transactions++
			copyRecords(session, fetches.Records(), transactions%abortEvery == 0)
		}
	}
}

// copyRecords runs one transaction. After an abort, the session rewinds to the committed offsets.
func copyRecords(session *kgo.GroupTransactSession, records []*kgo.Record, aborts bool) {
	var outputs []*kgo.Record
	for _, record := range records {
		output := &kgo.Record{Partition: int32(Must(strconv.Atoi(string(record.Value))) / 3 % 3), Value: record.Value}
		if aborts {
			output.Value = []byte("aborted")
		}
		outputs = append(outputs, output)
	}

	Check(session.Begin())
	err := session.ProduceSync(ctx, outputs...).FirstErr()
	committed := Must(session.End(ctx, kgo.TransactionEndTry(err == nil && !aborts)))

	if aborts {
		log.Println("deliberate abort")
	} else if !committed {
		log.Println("forced abort:", err)
	}
}

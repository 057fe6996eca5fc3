// The consume-transform-produce loop of tests/transactions with franz-go. Topic is its output, group and transactional id.
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	. "runner/settings"
)

const (
	input          = "numbers"
	abortEvery     = 5
	restartBackoff = 200 * time.Millisecond
)

var ctx = context.Background()

// franz-go gives up on a request once it has dialed a dead node, and then needs a new session. An error that the broker
// sent ends the program.
func main() {
	for {
		err := runSession()
		if _, isNetworkError := errors.AsType[*net.OpError](err); !isNetworkError {
			log.Panic(err)
		}

		log.Println("starting a new session:", err)
		time.Sleep(restartBackoff)
	}
}

func runSession() error {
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
	defer session.Close()

	// This aborts the previous session's transaction, whose pending offsets would block the consumer until its timeout.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		return err
	}

	for transactions := 0; ; {
		fetches := session.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { log.Println("fetch failed:", err) })

		if fetches.NumRecords() == 0 {
			continue
		}

		transactions++
		if err := copyRecords(session, fetches.Records(), transactions%abortEvery == 0); err != nil {
			return err
		}
	}
}

// copyRecords runs one transaction. After an abort, the session rewinds to the committed offsets.
func copyRecords(session *kgo.GroupTransactSession, records []*kgo.Record, aborts bool) error {
	var outputs []*kgo.Record
	for _, record := range records {
		output := &kgo.Record{Partition: int32(Must(strconv.Atoi(string(record.Value))) / 3 % 3), Value: record.Value}
		if aborts {
			output.Value = []byte("aborted")
		}
		outputs = append(outputs, output)
	}

	if err := session.Begin(); err != nil {
		return err
	}

	produceError := session.ProduceSync(ctx, outputs...).FirstErr()
	committed, err := session.End(ctx, kgo.TransactionEndTry(produceError == nil && !aborts))
	if err != nil {
		return err
	}

	if aborts {
		log.Println("deliberate abort")
	} else if !committed {
		log.Println("forced abort:", produceError)
	}
	return nil
}

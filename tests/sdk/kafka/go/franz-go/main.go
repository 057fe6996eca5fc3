// Runs franz-go.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	. "runner/settings"
)

var (
	ctx   = context.Background()
	group = Topic + "-group"
)

func connect(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(Brokers...), kgo.DialTLSConfig(TLS()))
	if User != "" {
		options = append(options, kgo.SASL(plain.Auth{User: User, Pass: Password}.AsMechanism()))
	}
	return Must(kgo.NewClient(options...))
}

func produce(codec kgo.CompressionCodec, values []string) []string {
	client := connect(kgo.DefaultProduceTopic(Topic), kgo.ProducerBatchCompression(codec))
	defer client.Close()
	var records []*kgo.Record
	for _, value := range values {
		records = append(records, kgo.KeyStringRecord(value, value))
	}
	Check(client.ProduceSync(ctx, records...).FirstErr())
	return values
}

func consume(expected []string) {
	client := connect(kgo.ConsumerGroup(group), kgo.ConsumeTopics(Topic), kgo.DisableAutoCommit())
	defer client.Close()
	var received []string
	for len(received) < len(expected) {
		fetches := client.PollFetches(ctx)
		Check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { received = append(received, string(record.Value)) })
	}
	Expect(received, expected)
	Check(client.CommitUncommittedOffsets(ctx))
}

func printRecords(count int) {
	isolation := kgo.ReadUncommitted()
	if ReadsCommitted {
		isolation = kgo.ReadCommitted()
	}

	client := connect(kgo.ConsumerGroup(Topic), kgo.ConsumeTopics(Topic), kgo.FetchIsolationLevel(isolation),
		kgo.FetchMaxWait(500*time.Millisecond))
	defer client.Close()
	for count > 0 {
		fetches := client.PollFetches(ctx)
		Check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(record.Offset, string(record.Value)) })
		count -= fetches.NumRecords()
	}
}

func main() {
	if count := RecordsToPrint(); count > 0 {
		printRecords(count)
		return
	}

	admin := kadm.NewClient(connect())
	Must(admin.CreateTopic(ctx, 3, -1, nil, Topic))
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression(),
	}
	var sent []string
	for number, codec := range codecs {
		sent = append(sent, produce(codec, Values(number, 100))...)
	}
	consume(sent)
	last := produce(kgo.NoCompression(), Values("last", 7))
	lags := Must(admin.Lag(ctx, group))
	Check(lags.Error())
	if lag := lags[group].Lag.Total(); lag != 7 {
		log.Panicf("the lag is %d", lag)
	}
	consume(last)
	Must(admin.DeleteGroup(ctx, group))
	Must(admin.DeleteTopic(ctx, Topic))
}

// Runs kafka-go.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl/plain"

	. "runner/settings"
)

var (
	ctx    = context.Background()
	dialer = &kafka.Dialer{TLS: TLS(), Timeout: time.Minute}
)

func produce(codec kafka.Compression, values []string) []string {
	writer := kafka.Writer{
		Addr:         kafka.TCP(Brokers...),
		Topic:        Topic,
		Compression:  codec,
		RequiredAcks: kafka.RequireAll,
		BatchTimeout: 10 * time.Millisecond,
		Transport:    &kafka.Transport{TLS: dialer.TLS, SASL: dialer.SASLMechanism},
	}
	defer writer.Close()

	var messages []kafka.Message
	for _, value := range values {
		messages = append(messages, kafka.Message{Value: []byte(value)})
	}
	Check(writer.WriteMessages(ctx, messages...))
	return values
}

// read returns the group's next messages, and commits them.
func read(group string, count int) (messages []kafka.Message) {
	config := kafka.ReaderConfig{Brokers: Brokers, Topic: Topic, GroupID: group, Dialer: dialer, MaxWait: time.Second}
	if ReadsCommitted {
		config.IsolationLevel = kafka.ReadCommitted
	}
	reader := kafka.NewReader(config)
	defer reader.Close()

	for range count {
		messages = append(messages, Must(reader.FetchMessage(ctx)))
	}
	Check(reader.CommitMessages(ctx, messages...))
	return messages
}

func consume(expected []string) {
	var received []string
	for _, message := range read(Topic+"-group", len(expected)) {
		received = append(received, string(message.Value))
	}
	Expect(received, expected)
}

func expectPartitions(admin *kafka.Conn, expected int) {
	count := 0
	for _, partition := range Must(admin.ReadPartitions()) {
		if partition.Topic == Topic {
			count++
		}
	}

	if count != expected {
		log.Panicf("the topic has %d partitions instead of %d", count, expected)
	}
}

func main() {
	if User != "" {
		dialer.SASLMechanism = plain.Mechanism{Username: User, Password: Password}
	}
	if count := RecordsToPrint(); count > 0 {
		for _, message := range read(Topic, count) {
			fmt.Println(message.Offset, string(message.Value))
		}
		return
	}

	admin := Must(dialer.Dial("tcp", Brokers[0]))
	Check(admin.CreateTopics(kafka.TopicConfig{Topic: Topic, NumPartitions: 3, ReplicationFactor: 1}))
	expectPartitions(admin, 3)

	var sent []string
	for _, codec := range []kafka.Compression{kafka.Gzip, kafka.Snappy, kafka.Lz4, kafka.Zstd} {
		sent = append(sent, produce(codec, Values(codec, 100))...)
	}
	consume(sent)
	consume(produce(kafka.Gzip, Values("last", 7)))

	Check(admin.DeleteTopics(Topic))
	expectPartitions(admin, 0)
}

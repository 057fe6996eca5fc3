// Runs Sarama, which chooses its requests by the Kafka version in its configuration.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"github.com/IBM/sarama"

	. "runner/settings"
)

const partitions = 3

type run struct {
	version sarama.KafkaVersion
	topic   string
}

func (r run) config() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = r.version
	config.Net.TLS.Config = TLS()
	config.Net.TLS.Enable = config.Net.TLS.Config != nil
	config.Net.SASL.Enable = User != ""
	config.Net.SASL.User = User
	config.Net.SASL.Password = Password
	config.Net.MaxOpenRequests = 1
	config.Metadata.Retry.Max = 40
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	if ReadsCommitted {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	return config
}

// waitForLeaders returns once every partition is served. Apache Kafka announces a new topic's leaders before that, and
// Sarama's idempotent producer can lose track of its sequences when it retries.
func (r run) waitForLeaders() {
	client := Must(sarama.NewClient(Brokers, r.config()))
	deadline := time.Now().Add(time.Minute)
	for partition := int32(0); partition < partitions; {
		_, err := client.GetOffset(r.topic, partition, sarama.OffsetNewest)
		switch {
		case err == nil:
			partition++
		case time.Now().After(deadline):
			log.Panic(err)
		default:
			time.Sleep(50 * time.Millisecond)
		}
	}
	Check(client.Close())
}

func (r run) produce(codec sarama.CompressionCodec, values []string) []string {
	config := r.config()
	config.Producer.Compression = codec
	client := Must(sarama.NewClient(Brokers, config))

	// If two partitions open the same connection at once, Sarama can fail a send with "broker not connected". Its retry
	// may then reorder the sequences. Leader opens the connection.
	for partition := range int32(partitions) {
		Must(client.Leader(r.topic, partition))
	}

	producer := Must(sarama.NewSyncProducerFromClient(client))
	var messages []*sarama.ProducerMessage
	for _, value := range values {
		text := sarama.StringEncoder(value)
		messages = append(messages, &sarama.ProducerMessage{Topic: r.topic, Key: text, Value: text})
	}
	err := producer.SendMessages(messages)
	if failed, ok := err.(sarama.ProducerErrors); ok {
		log.Println("the first error:", failed[0])
	}
	Check(err)
	Check(producer.Close())
	Check(client.Close())
	return values
}

// collector marks and keeps values, and calls `done` when it has enough.
type collector struct {
	sync.Mutex
	values []string
	wanted int
	done   func()
}

func (*collector) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*collector) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (c *collector) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		session.MarkMessage(message, "")
		c.Lock()
		c.values = append(c.values, string(message.Value))
		if len(c.values) >= c.wanted {
			c.done()
		}
		c.Unlock()
	}
	return nil
}

func (r run) consume(expected []string) {
	group := Must(sarama.NewConsumerGroup(Brokers, r.topic+"-group", r.config()))
	ctx, done := context.WithCancel(context.Background())
	received := &collector{wanted: len(expected), done: done}
	for ctx.Err() == nil {
		Check(group.Consume(ctx, []string{r.topic}, received))
	}
	Check(group.Close())
	Expect(received.values, expected)
}

// printRecords starts at the offset that the group has committed.
func (r run) printRecords(count int) {
	client := Must(sarama.NewClient(Brokers, r.config()))
	offsets := Must(sarama.NewOffsetManagerFromClient(r.topic, client))
	committed, _ := Must(offsets.ManagePartition(r.topic, 0)).NextOffset()

	partition := Must(Must(sarama.NewConsumerFromClient(client)).ConsumePartition(r.topic, 0, committed))
	for range count {
		message := <-partition.Messages()
		fmt.Println(message.Offset, string(message.Value))
	}
}

func main() {
	if count := RecordsToPrint(); count > 0 {
		run{sarama.DefaultVersion, Topic}.printRecords(count)
		return
	}

	versions := map[string]sarama.KafkaVersion{
		"default": sarama.DefaultVersion, "2.8": sarama.V2_8_0_0, "newest": sarama.MaxVersion,
	}
	for name, version := range versions {
		log.Println("configured for Kafka", version)
		r := run{version, Topic + "-" + name}
		admin := Must(sarama.NewClusterAdmin(Brokers, r.config()))
		Check(admin.CreateTopic(r.topic, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1}, false))
		if os.Getenv("KAFKA_WAIT_FOR_LEADERS") != "" {
			r.waitForLeaders()
		}
		var sent []string
		for codec := sarama.CompressionNone; codec <= sarama.CompressionZSTD; codec++ {
			sent = append(sent, r.produce(codec, Values(codec, 100))...)
		}
		r.consume(sent)
		r.consume(r.produce(sarama.CompressionNone, Values("last", 1)))
		Check(admin.DeleteTopic(r.topic))
		Check(admin.Close())
	}
}

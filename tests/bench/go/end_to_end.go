package main

import (
	"encoding/binary"
	"slices"
	"time"
)

var started = time.Now()

// A client is connected to a broker on which the queue exists.
type client interface {
	// publish returns once the broker has confirmed all the messages.
	publish(bodies [][]byte)
	// consume passes each body to received and acknowledges it. It never returns.
	consume(received func(body []byte))
}

var clients = map[string]func() client{
	"kubemq":   connectKubeMQ,
	"redis":    connectRedis,
	"asynq":    connectAsynq,
	"nats":     connectNATS,
	"rabbitmq": connectRabbitMQ,
	"kafka":    connectKafka,
}

// endToEnd publishes, receives and acknowledges in batches.
func endToEnd(m *meter) {
	broker := forSystem(clients)()
	window := newWindow(m, 1)
	startPublishers(broker, window)

	go broker.consume(func(body []byte) {
		m.recordLatency(time.Since(started) - time.Duration(binary.LittleEndian.Uint64(body)))
		window.countDelivery()
	})
}

// startPublishers gives each batch in flight a goroutine that waits for its confirmation.
func startPublishers(broker client, window window) {
	template := randomBody()
	for range cap(window.batches) {
		window.keepFull(func() { broker.publish(stampedBatch(template)) })
	}
}

// fetchSize returns how many messages a consumer requests at a time.
func fetchSize() int {
	return max(*inFlight/2, 1)
}

// stampedBatch returns bodies that start with the current time.
func stampedBatch(template []byte) [][]byte {
	body := slices.Clone(template)
	binary.LittleEndian.PutUint64(body, uint64(time.Since(started)))
	return slices.Repeat([][]byte{body}, *batch)
}

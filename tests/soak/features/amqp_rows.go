package main

import (
	amqp "github.com/rabbitmq/amqp091-go"

	"kubemq-tests/soak/harness"
)

func amqpQueue(t *trial) {
	address := "amqp://" + harness.Address(t.amqpPort)
	if t.TLS != nil {
		address = "amqps://" + t.userToken + "@" + harness.Address(t.amqpPort)
	}
	connection := harness.Must(amqp.DialTLS(address, t.TLS.Clone()))
	defer connection.Close()

	channel := harness.Must(connection.Channel())
	harness.Check(channel.Confirm(false))
	harness.Check(channel.Qos(2*receiveBatchSize, 0, false))
	harness.Must(channel.QueueDeclare(t.channel, true, false, false, false, nil))

	t.measure(func() {
		t.eachBatch(func(bodies [][]byte) { publishByAMQP(channel, t.channel, bodies) })

		go func() {
			for delivery := range harness.Must(channel.Consume(t.channel, "", false, false, false, false, nil)) {
				if delivery.DeliveryTag%batchSize == 0 || delivery.DeliveryTag == uint64(len(t.bodies)) {
					harness.Check(delivery.Ack(true))
				}
				t.arrive(delivery.Body)
			}
		}()
		t.waitForAll()
		t.waitForLength(t.channel, 0)
	})
}

func publishByAMQP(channel *amqp.Channel, queue string, bodies [][]byte) {
	var confirmations []*amqp.DeferredConfirmation
	for _, body := range bodies {
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
		confirmations = append(confirmations, harness.Must(channel.PublishWithDeferredConfirm("", queue, false, false, message)))
	}

	for _, confirmation := range confirmations {
		require(confirmation.Wait(), "the broker rejected an AMQP message")
	}
}

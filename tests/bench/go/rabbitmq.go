package main

import (
	"log"

	amqp "github.com/rabbitmq/amqp091-go"
)

// rabbitMQ is amqp091-go with a quorum queue and publisher confirms.
type rabbitMQ struct {
	producer *amqp.Channel
}

func connectRabbitMQ() client {
	producer := newChannel()
	must(producer.Confirm(false))
	_, err := producer.QueueDeclare(*queue, true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum})
	must(err)
	return rabbitMQ{producer}
}

func newChannel() *amqp.Channel {
	connection, err := amqp.Dial("amqp://" + *address)
	must(err)

	channel, err := connection.Channel()
	must(err)
	return channel
}

func (r rabbitMQ) publish(bodies [][]byte) {
	confirmations := make([]*amqp.DeferredConfirmation, len(bodies))
	for i, body := range bodies {
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
		confirmation, err := r.producer.PublishWithDeferredConfirm("", *queue, false, false, message)
		must(err)
		confirmations[i] = confirmation
	}

	for _, confirmation := range confirmations {
		if !confirmation.Wait() {
			log.Fatal("a message was rejected")
		}
	}
}

// One acknowledgement covers half of the prefetched messages.
func (rabbitMQ) consume(received func(body []byte)) {
	acknowledgeDeliveries(subscribeToRabbitMQ("one", 2*fetchSize()), fetchSize(), received)
}

func subscribeToRabbitMQ(name string, prefetch int) <-chan amqp.Delivery {
	consumer := newChannel()
	must(consumer.Qos(prefetch, 0, false))
	return checked(consumer.Consume(*queue, name, false, false, false, false, nil))
}

// acknowledgeDeliveries passes each body to received, and acknowledges count messages at a time. It never returns.
func acknowledgeDeliveries(deliveries <-chan amqp.Delivery, count int, received func(body []byte)) {
	for delivery := range deliveries {
		received(delivery.Body)
		if delivery.DeliveryTag%uint64(count) == 0 {
			must(delivery.Ack(count > 1))
		}
	}
	log.Fatal("the subscription ended")
}

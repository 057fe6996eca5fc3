package main

import (
	"context"
	"fmt"

	pb "github.com/kubemq-io/protobuf/go"
	"github.com/nats-io/nats.go"
)

// fanOut publishes events, which are not stored, to -connections subscribers. It counts the deliveries.
func fanOut(m *meter) {
	connect := forSystem(map[string]func(received func()) func([]byte){"kubemq": kubeMQFanOut, "nats": natsFanOut})
	window := newWindow(m, *connections)
	publish := connect(window.countDelivery)

	body := randomBody()
	window.keepFull(func() {
		for range *batch {
			publish(body)
		}
	})
}

func kubeMQFanOut(received func()) (publish func(body []byte)) {
	for i := range *connections {
		request := &pb.Subscribe{SubscribeTypeData: pb.Subscribe_Events, ClientID: fmt.Sprint("subscriber-", i), Channel: *queue}
		subscription := checked(dialKubeMQ().SubscribeToEvents(context.Background(), request))
		checked(subscription.Header())
		repeat(func() {
			checked(subscription.Recv())
			received()
		})
	}

	stream := checked(dialKubeMQ().SendEventsStream(context.Background()))
	return func(body []byte) {
		must(stream.Send(&pb.Event{EventID: "event", ClientID: "publisher", Channel: *queue, Body: body}))
	}
}

func natsFanOut(received func()) (publish func(body []byte)) {
	for range *connections {
		subscriber := checked(nats.Connect(*address))
		checked(subscriber.Subscribe(*queue, func(*nats.Msg) { received() }))
		must(subscriber.Flush())
	}

	publisher := checked(nats.Connect(*address))
	return func(body []byte) { must(publisher.Publish(*queue, body)) }
}

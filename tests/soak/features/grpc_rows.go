package main

import (
	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

func grpcQueues(t *trial) {
	t.measure(func() {
		t.fill(t.channel, nil)
		t.drain(t.channel)
	})
}

func grpcEvents(t *trial) {
	t.awaitSubscriber(func(received func([]byte)) {
		t.subscribe(&pb.Subscribe{SubscribeTypeData: pb.Subscribe_Events}, received)
	})

	t.measure(func() {
		t.publish(t.pace, false)
		t.waitForAll()
	})
}

func grpcEventsStore(t *trial) {
	t.measure(func() {
		t.store()
		t.replay()
	})
}

func grpcPing(t *trial) {
	t.measure(func() {
		t.eachMessage(func(body []byte) {
			harness.Must(t.client().Ping(t.call(), &pb.Empty{}))
			t.arrive(body)
		})
	})
}

func grpcSend(t *trial) {
	t.measure(func() {
		t.eachMessage(func(body []byte) {
			message := &pb.QueueMessage{ClientID: user, Channel: t.channel, Body: body}
			harness.Must(t.client().SendQueueMessage(t.call(), message))
		})
	})

	t.drain(t.channel)
}

func grpcCommands(t *trial) {
	grpcRequests(t, pb.Request_Command)
}

func grpcQueries(t *trial) {
	grpcRequests(t, pb.Request_Query)
}

func grpcRequests(t *trial, kind pb.Request_RequestType) {
	t.respond(kind)

	t.measure(func() {
		t.eachMessage(func(body []byte) {
			response := harness.Must(t.client().SendRequest(t.call(), t.request(kind, body)))
			require(response.Executed, response)
		})
	})
}

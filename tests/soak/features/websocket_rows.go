package main

import (
	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

func webSocketEvents(t *trial) {
	t.awaitSubscriber(func(received func([]byte)) { subscribeByWebSocket(t, "subscribe_type=events", received) })

	t.measure(func() {
		publishByWebSocket(t, false)
		t.waitForAll()
	})
}

func webSocketEventsStore(t *trial) {
	subscribeByWebSocket(t, "subscribe_type=events_store&events_store_type_data=2", t.arrive)

	t.measure(func() {
		publishByWebSocket(t, true)
		t.waitForAll()
	})
}

func subscribeByWebSocket(t *trial, query string, handle func(body []byte)) {
	socket := t.webSocket("/subscribe/events?client_id=" + user + "&channel=" + t.channel + "&" + query)

	t.repeat(func() error {
		_, text, err := socket.ReadMessage()
		if err == nil {
			handle(decode[received](text).Body)
		}
		return err
	})
}

func publishByWebSocket(t *trial, isStored bool) {
	socket := t.webSocket("/send/stream")
	// The subscriber notices an event that was rejected.
	t.repeat(func() error {
		_, _, err := socket.NextReader()
		return err
	})

	t.pace(func(body []byte) {
		harness.Check(socket.WriteJSON(&pb.Event{ClientID: user, Channel: t.channel, Body: body, Store: isStored}))
	})
}

// The protocol closes the socket after each message.
func webSocketWorkers(t *trial) {
	t.fill(t.channel, nil)

	t.measure(func() {
		t.eachMessage(func([]byte) { t.during(workByWebSocket) })
	})

	t.waitForLength(t.channel, 0)
}

// workByWebSocket receives and acknowledges one message.
func workByWebSocket(t *trial) {
	socket := t.webSocket("/queue/stream")
	call := func(kind pb.StreamRequestType, sequence uint64) received {
		harness.Check(socket.WriteJSON(&pb.StreamQueueMessagesRequest{
			StreamRequestTypeData: kind, ClientID: user, Channel: t.channel, VisibilitySeconds: 60, WaitTimeSeconds: 60,
			RefSequence: sequence,
		}))

		var response struct {
			Message received
			Error   string
		}
		harness.Check(socket.ReadJSON(&response))
		require(response.Error == "", response.Error)
		return response.Message
	}

	message := call(pb.StreamRequestType_ReceiveMessage, 0)
	call(pb.StreamRequestType_AckMessage, message.Attributes.Sequence)
	t.arrive(message.Body)
}

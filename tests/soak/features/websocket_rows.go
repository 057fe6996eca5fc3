package main

import (
	"errors"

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

func webSocketWorkers(t *trial) {
	t.fill(t.channel, nil)
	var workers []func() error
	for range clients {
		workers = append(workers, newWebSocketWorker(t))
	}

	t.measure(func() {
		for _, work := range workers {
			t.repeat(work)
		}
		t.waitForAll()
	})

	t.waitForLength(t.channel, 0)
}

// newWebSocketWorker connects, and returns a function that receives and acknowledges one message.
func newWebSocketWorker(t *trial) func() error {
	socket := t.webSocket("/queue/stream")
	call := func(kind pb.StreamRequestType, sequence uint64) (received, error) {
		request := &pb.StreamQueueMessagesRequest{
			StreamRequestTypeData: kind, ClientID: user, Channel: t.channel, VisibilitySeconds: 60, WaitTimeSeconds: 60,
			RefSequence: sequence,
		}
		var response struct {
			Message received
			Error   string
		}

		err := errors.Join(socket.WriteJSON(request), socket.ReadJSON(&response))
		require(response.Error == "", response.Error)
		return response.Message, err
	}

	return func() error {
		message, err := call(pb.StreamRequestType_ReceiveMessage, 0)
		if err != nil {
			return err
		}

		_, err = call(pb.StreamRequestType_AckMessage, message.Attributes.Sequence)
		t.arrive(message.Body)
		return err
	}
}

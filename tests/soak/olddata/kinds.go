package main

import (
	"bytes"
	"io"
	"math/rand/v2"

	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

const (
	clientID        = "app"
	batchesInFlight = 8
	receiveMessages = 1000
)

// item is a message to send.
type item struct {
	channel string
	body    []byte
}

// kind has the calls that differ between stored events and queues.
type kind struct {
	// The name in the management API.
	name       string
	sendMethod string
	encode     func(buffer []byte, batch []item) []byte
	// It receives the results of a batch of this many messages.
	confirm func(*harness.Stream, int)
	// It reads or consumes the first messages of a channel, and returns the size of the responses.
	replay func(node *harness.Node, channel string, count int) int64
}

var kindsByName = map[string]kind{
	"events": {"events_store", "SendEventsStream", encodeEvents, confirmEvents, replayEvents},
	"queues": {"queues", "QueuesUpstream", encodeQueueBatch, confirmQueueBatch, consumeQueue},
}

// send stores the batch repeatedly, each time with new random bodies.
func (k kind) send(node *harness.Node, batch []item, times int) {
	requests, writer := io.Pipe()
	defer writer.Close()
	window := make(chan struct{}, batchesInFlight)

	go func() {
		random := rand.NewChaCha8([32]byte{})
		var buffer []byte
		for range times {
			for _, item := range batch {
				random.Read(item.body)
			}
			buffer = k.encode(buffer[:0], batch)

			window <- struct{}{}
			// The reader of the results reports a broken stream.
			writer.Write(buffer)
		}
	}()

	results := node.Call(k.sendMethod, requests)
	defer results.Close()
	for range times {
		k.confirm(results, len(batch))
		<-window
	}
}

func encodeEvents(buffer []byte, batch []item) []byte {
	event := &pb.Event{EventID: "e", ClientID: clientID, Store: true}
	for _, item := range batch {
		event.Channel = item.channel
		event.Body = item.body
		buffer = harness.AppendMessage(buffer, event)
	}
	return buffer
}

func confirmEvents(results *harness.Stream, count int) {
	var result pb.Result
	for range count {
		result.Reset()
		if results.Receive(&result); !result.Sent {
			harness.Fail("an event was rejected: %s", result.Error)
		}
	}
}

func replayEvents(node *harness.Node, channel string, count int) (size int64) {
	request := &pb.Subscribe{
		SubscribeTypeData:   pb.Subscribe_EventsStore,
		EventsStoreTypeData: pb.Subscribe_StartFromFirst,
		ClientID:            node.Name,
		Channel:             channel,
	}
	events := node.Call("SubscribeToEvents", bytes.NewReader(harness.AppendMessage(nil, request)))
	defer events.Close()

	for index := range count {
		var event pb.EventReceive
		size += events.Receive(&event)
		if event.Sequence != uint64(index+1) || len(event.Body) != bodyBytes {
			harness.Fail("event %d of %s has sequence %d and %d bytes", index+1, channel, event.Sequence, len(event.Body))
		}
	}
	return size
}

func encodeQueueBatch(buffer []byte, batch []item) []byte {
	request := &pb.QueuesUpstreamRequest{RequestID: "r"}
	for _, item := range batch {
		message := &pb.QueueMessage{MessageID: "m", ClientID: clientID, Channel: item.channel, Body: item.body}
		request.Messages = append(request.Messages, message)
	}
	return harness.AppendMessage(buffer, request)
}

func confirmQueueBatch(results *harness.Stream, _ int) {
	var response pb.QueuesUpstreamResponse
	if results.Receive(&response); response.IsError {
		harness.Fail("a batch was rejected: %s", response.Error)
	}

	for _, result := range response.Results {
		if result.IsError {
			harness.Fail("a message was rejected: %s", result.Error)
		}
	}
}

func consumeQueue(node *harness.Node, channel string, count int) (size int64) {
	for count > 0 {
		request := &pb.ReceiveQueueMessagesRequest{
			RequestID:           "r",
			ClientID:            clientID,
			Channel:             channel,
			MaxNumberOfMessages: int32(min(count, receiveMessages)),
			WaitTimeSeconds:     60,
		}

		var response pb.ReceiveQueueMessagesResponse
		responses := node.Call("ReceiveQueueMessages", bytes.NewReader(harness.AppendMessage(nil, request)))
		size += responses.Receive(&response)
		responses.Close()

		if len(response.Messages) == 0 {
			harness.Fail("%s lacks %d messages: %s", channel, count, response.Error)
		}
		count -= len(response.Messages)
	}
	return size
}

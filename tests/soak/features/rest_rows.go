package main

import (
	pb "github.com/kubemq-io/protobuf/go"
)

// received is a message in the JSON of REST and WebSocket.
type received struct {
	Body       []byte
	Attributes struct{ Sequence uint64 }
}

func restQueues(t *trial) {
	type response struct{ Data struct{ Messages []received } }

	t.measure(func() {
		t.eachBatch(func(bodies [][]byte) {
			var messages []object
			for _, body := range bodies {
				messages = append(messages, object{"ClientID": user, "Channel": t.channel, "Body": body})
			}
			t.rest("/queue/send_batch", object{"Messages": messages})
		})

		t.eachBatch(func(bodies [][]byte) {
			request := object{"ClientID": user, "Channel": t.channel, "MaxNumberOfMessages": len(bodies), "WaitTimeSeconds": 1}
			for _, message := range decode[response](t.rest("/queue/receive", request)).Data.Messages {
				t.arrive(message.Body)
			}
		})
	})
}

func restPing(t *trial) {
	t.measureGets(t.URL(t.restPort, "/ping"), t.userToken)
}

func restSend(t *trial) {
	t.measure(func() {
		t.eachMessage(func(body []byte) {
			t.rest("/queue/send", object{"ClientID": user, "Channel": t.channel, "Body": body})
		})
	})

	t.drain(t.channel)
}

func restStoreEvent(t *trial) {
	t.measure(func() {
		t.eachMessage(func(body []byte) {
			t.rest("/send/event", object{"ClientID": user, "Channel": t.channel, "Body": body, "Store": true})
		})
	})

	t.replay()
}

func restQueries(t *trial) {
	type response struct{ Data struct{ Executed bool } }
	t.respond(pb.Request_Query)

	t.measure(func() {
		t.eachMessage(func(body []byte) {
			text := t.rest("/send/request", t.request(pb.Request_Query, body))
			require(decode[response](text).Data.Executed, string(text))
		})
	})
}

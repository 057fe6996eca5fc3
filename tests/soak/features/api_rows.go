package main

func apiPing(t *trial) {
	t.measureGets(t.URL(t.HTTPPort, "/health"), t.AdminToken)
}

func apiSend(t *trial) {
	t.measure(func() {
		t.eachMessage(func(body []byte) {
			t.api("POST", "/channels/queues/"+t.channel+"/messages", object{"body": string(body)})
		})
	})

	t.drain(t.channel)
}

func apiImport(t *trial) {
	t.measure(func() {
		t.eachBatch(func(bodies [][]byte) {
			var messages []object
			for _, body := range bodies {
				messages = append(messages, object{"body": string(body)})
			}
			t.api("POST", "/channels/queues/"+t.channel+"/import", object{"messages": messages})
		})
	})

	t.drain(t.channel)
}

func apiBrowse(t *trial) {
	type page struct {
		Items []struct{ Body string }
		Next  *string
	}
	t.fill(t.channel, nil)

	t.measure(func() {
		for request := (object{"limit": 100}); ; {
			found := decode[page](t.api("POST", "/channels/queues/"+t.channel+"/browse", request))
			for _, message := range found.Items {
				t.arrive([]byte(message.Body))
			}

			if found.Next == nil {
				return
			}
			request["cursor"] = found.Next
		}
	})
}

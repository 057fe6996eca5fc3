package main

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"

	"github.com/gorilla/websocket"

	"kubemq-tests/soak/harness"
)

// object is a JSON object. Its byte slices become Base64.
type object map[string]any

func encode(value any) []byte {
	return harness.Must(json.Marshal(value))
}

func decode[T any](text []byte) (value T) {
	harness.Check(json.Unmarshal(text, &value))
	return value
}

func headers(token string) http.Header {
	header := http.Header{"Content-Type": {"application/json"}}
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	return header
}

// exchange returns the body of a response, which must be successful.
func (t *trial) exchange(method, url, token string, body []byte) []byte {
	request := harness.Must(http.NewRequestWithContext(t.ctx, method, url, bytes.NewReader(body)))
	request.Header = headers(token)

	response := harness.Must(t.web.Do(request))
	defer response.Body.Close()

	text := harness.Must(io.ReadAll(response.Body))
	if response.StatusCode >= http.StatusMultipleChoices {
		harness.Fail("%s %s: %s: %s", method, url, response.Status, text)
	}
	return text
}

// measureGets measures requests that carry no message. Each successful one counts as an arrival.
func (t *trial) measureGets(url, token string) {
	t.measure(func() {
		t.eachMessage(func(body []byte) {
			t.exchange("GET", url, token, nil)
			t.arrive(body)
		})
	})
}

// rest posts to the REST port.
func (t *trial) rest(path string, body any) []byte {
	return t.exchange("POST", t.URL(t.restPort, path), t.userToken, encode(body))
}

// api calls the management API.
func (t *trial) api(method, path string, body object) []byte {
	return t.exchange(method, t.URL(t.HTTPPort, "/api/v1"+path), t.AdminToken, encode(body))
}

// webSocket opens a WebSocket, which is closed when the trial ends.
func (t *trial) webSocket(path string) *websocket.Conn {
	dialer := websocket.Dialer{TLSClientConfig: t.TLS, ReadBufferSize: 64 * harness.KiB}
	socket, _, err := dialer.Dial("ws"+strings.TrimPrefix(t.URL(t.restPort, path), "http"), headers(t.userToken))
	harness.Check(err)

	context.AfterFunc(t.ctx, func() { socket.Close() })
	return socket
}

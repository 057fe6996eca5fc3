package harness

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
)

// A gRPC message follows a flag for compression and its length.
const prefixBytes = 5

// Message is a message of the gRPC API.
type Message interface {
	Size() int
	MarshalTo([]byte) (int, error)
	Unmarshal([]byte) error
}

// AppendMessage appends a message as a request carries it.
func AppendMessage(buffer []byte, m Message) []byte {
	size := m.Size()
	buffer = binary.BigEndian.AppendUint32(append(buffer, 0), uint32(size))

	start := len(buffer)
	buffer = slices.Grow(buffer, size)[:start+size]
	Must(m.MarshalTo(buffer[start:]))
	return buffer
}

// Stream is a gRPC call over plain HTTP/2, so that one write can carry a thousand messages.
type Stream struct {
	response *http.Response
	reader   *bufio.Reader
	buffer   []byte
	// Close ends the call.
	Close func()
}

// Call starts a call, whose requests come from the reader.
func (n *Node) Call(method string, requests io.Reader) *Stream {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)

	ctx, cancel := Context()
	address := fmt.Sprintf("http://%s/kubemq.kubemq/%s", Address(n.GRPCPort), method)
	request := Must(http.NewRequestWithContext(ctx, "POST", address, requests))
	request.Header.Set("Content-Type", "application/grpc")
	request.Header.Set("TE", "trailers")
	response := Must(transport.RoundTrip(request))

	return &Stream{response: response, reader: bufio.NewReaderSize(response.Body, 64*KiB), Close: func() {
		response.Body.Close()
		cancel()
		transport.CloseIdleConnections()
	}}
}

// Receive decodes the next response, and returns its size.
func (s *Stream) Receive(into Message) int64 {
	size := binary.BigEndian.Uint32(s.read(prefixBytes)[1:])
	Check(into.Unmarshal(s.read(int(size))))
	return int64(size)
}

func (s *Stream) read(size int) []byte {
	s.buffer = slices.Grow(s.buffer[:0], size)[:size]

	if _, err := io.ReadFull(s.reader, s.buffer); err != nil {
		status := s.response.Header.Get("grpc-message") + s.response.Trailer.Get("grpc-message")
		Fail("%s: %v %s", s.response.Request.URL.Path, err, status)
	}
	return s.buffer
}

package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"

	"kubemq-tests/soak/harness"
)

// A gRPC message follows a flag for compression and its length.
const prefixBytes = 5

type message interface {
	Size() int
	MarshalTo([]byte) (int, error)
	Unmarshal([]byte) error
}

func appendMessage(buffer []byte, m message) []byte {
	size := m.Size()
	buffer = binary.BigEndian.AppendUint32(append(buffer, 0), uint32(size))

	start := len(buffer)
	buffer = slices.Grow(buffer, size)[:start+size]
	harness.Must(m.MarshalTo(buffer[start:]))
	return buffer
}

// stream is a gRPC call over plain HTTP/2, so that one write can carry a thousand messages.
type stream struct {
	response *http.Response
	reader   *bufio.Reader
	buffer   []byte
	close    func()
}

func call(node *harness.Node, method string, requests io.Reader) *stream {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)

	ctx, cancel := harness.Context()
	address := fmt.Sprintf("http://%s/kubemq.kubemq/%s", harness.Address(node.GRPCPort), method)
	request := harness.Must(http.NewRequestWithContext(ctx, "POST", address, requests))
	request.Header.Set("Content-Type", "application/grpc")
	request.Header.Set("TE", "trailers")
	response := harness.Must(transport.RoundTrip(request))

	return &stream{response: response, reader: bufio.NewReaderSize(response.Body, 64*harness.KiB), close: func() {
		response.Body.Close()
		cancel()
		transport.CloseIdleConnections()
	}}
}

// receive decodes the next response, and returns its size.
func (s *stream) receive(into message) int64 {
	size := binary.BigEndian.Uint32(s.read(prefixBytes)[1:])
	harness.Check(into.Unmarshal(s.read(int(size))))
	return int64(size)
}

func (s *stream) read(size int) []byte {
	s.buffer = slices.Grow(s.buffer[:0], size)[:size]

	if _, err := io.ReadFull(s.reader, s.buffer); err != nil {
		status := s.response.Header.Get("grpc-message") + s.response.Trailer.Get("grpc-message")
		harness.Fail("%s: %v %s", s.response.Request.URL.Path, err, status)
	}
	return s.buffer
}

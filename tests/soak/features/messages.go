package main

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	bodyBytes = 1024
	// A body is JSON that starts with its index.
	bodyFormat = `{"id":%9d,"text":"%s"}`
	indexStart = len(`{"id":`)
	indexEnd   = indexStart + 9
	textBytes  = bodyBytes - indexEnd - len(`,"text":""}`)
)

// messages has the bodies of a trial, and checks that each arrives once and unchanged.
type messages struct {
	bodies     [][]byte
	hasArrived []atomic.Bool
	arrivals   atomic.Int64
	complete   chan struct{}
}

func newMessages(count int) *messages {
	m := &messages{hasArrived: make([]atomic.Bool, count), complete: make(chan struct{})}
	noise := make([]byte, bodyBytes/2)

	for index := range count {
		rand.Read(noise)
		m.bodies = append(m.bodies, fmt.Appendf(nil, bodyFormat, index, hex.EncodeToString(noise)[:textBytes]))
	}
	return m
}

func (m *messages) batches() [][][]byte {
	return slices.Collect(slices.Chunk(m.bodies, batchSize))
}

// arrive records a message that has reached its destination.
func (m *messages) arrive(body []byte) {
	if len(body) != bodyBytes {
		harness.Fail("a body of %d bytes has arrived: %.100q", len(body), body)
	}

	index, err := strconv.Atoi(string(bytes.TrimSpace(body[indexStart:indexEnd])))
	if err != nil || index >= len(m.bodies) || !bytes.Equal(body, m.bodies[index]) {
		harness.Fail("a body has arrived that was not sent: %.100q", body)
	}
	if m.hasArrived[index].Swap(true) {
		harness.Fail("message %d has arrived twice", index)
	}

	if m.arrivals.Add(1) == int64(len(m.bodies)) {
		close(m.complete)
	}
}

// arriveLines records a message for each line.
func (m *messages) arriveLines(text []byte) {
	for line := range bytes.Lines(text) {
		m.arrive(bytes.TrimSpace(line))
	}
}

func (m *messages) waitForAll() {
	select {
	case <-m.complete:
	case <-time.After(waitTimeout):
		harness.Fail("only %d of %d messages have arrived", m.arrivals.Load(), len(m.bodies))
	}
}

// pace sends the bodies in order, and stays close to the subscriber, because the broker drops events for a slow one.
func (m *messages) pace(send func(body []byte)) {
	const maxAhead = 8192

	for index, body := range m.bodies {
		if index%batchSize == 0 {
			waitUntil("the subscriber", func() bool { return int64(index)-m.arrivals.Load() < maxAhead })
		}
		send(body)
	}
}

// writeLines writes a file with a body on each line, and returns its path.
func (m *messages) writeLines() string {
	path := file("bodies")
	harness.Check(os.WriteFile(path, append(bytes.Join(m.bodies, []byte("\n")), '\n'), 0o644))
	return path
}

package main

import (
	"sync"
	"sync/atomic"
	"time"
)

// meter counts the completed messages. Some workloads also record their latencies.
type meter struct {
	messages atomic.Int64

	lock      sync.Mutex
	latencies []time.Duration
}

func (m *meter) recordLatency(latency time.Duration) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.latencies = append(m.latencies, latency)
}

func (m *meter) takeLatencies() []time.Duration {
	m.lock.Lock()
	defer m.lock.Unlock()
	taken := m.latencies
	m.latencies = nil
	return taken
}

// window limits the batches that are published and not yet received.
type window struct {
	batches            chan struct{}
	meter              *meter
	deliveriesPerBatch int64
}

func newWindow(m *meter, deliveriesPerMessage int) window {
	return window{make(chan struct{}, *inFlight / *batch), m, int64(deliveriesPerMessage * *batch)}
}

// keepFull starts a goroutine that publishes a batch whenever the window allows it.
func (w window) keepFull(publishBatch func()) {
	repeat(func() {
		w.batches <- struct{}{}
		publishBatch()
	})
}

func (w window) countDelivery() {
	if w.meter.messages.Add(1)%w.deliveriesPerBatch == 0 {
		<-w.batches
	}
}

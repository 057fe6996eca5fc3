package main

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	offloadingOn  = "store.offloadAfter=1s"
	offloadingOff = "store.offloadAfter=off"
	smallSegments = "store.segmentSize=4MiB"

	// A channel's last events stay local until they fill the smallest object.
	maxLocalBytes = 2 * harness.MiB
	eventsPerMiB  = harness.MiB / bodyBytes
)

// What the proxy does with a request.
const (
	forward int32 = iota
	reject
	hang
	loseResponse
)

var (
	bucketServer = sync.OnceValue(func() *harness.SeaweedFS { return harness.StartSeaweedFS(*seaweedFS) })
	prefixCount  atomic.Int64
)

// bucketSettings returns the settings of a new cluster that packs, and has a prefix of its own.
func bucketSettings(endpoint string, more ...string) []string {
	settings := bucketServer().Settings(endpoint, fmt.Sprint("cluster-", prefixCount.Add(1)))
	return append(append(settings, packingOn), more...)
}

// bucketProxy stands between nodes and SeaweedFS. It delays requests, fails them, and counts what they transfer.
type bucketProxy struct {
	*httptest.Server
	delay     time.Duration
	transport http.Transport

	mode       atomic.Int32
	failed     atomic.Int64
	downloaded atomic.Int64
	// The size of the largest upload.
	objectBytes atomic.Int64
}

func startProxy(delay time.Duration) *bucketProxy {
	proxy := &bucketProxy{delay: delay, transport: http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true}}
	proxy.Server = httptest.NewServer(proxy)
	return proxy
}

func (p *bucketProxy) ServeHTTP(writer http.ResponseWriter, request *http.Request) {
	time.Sleep(p.delay)
	mode := p.mode.Load()
	if mode != forward {
		p.failed.Add(1)
	}

	switch mode {
	case reject:
		writer.WriteHeader(http.StatusServiceUnavailable)
		return
	case hang:
		for p.mode.Load() == hang {
			time.Sleep(50 * time.Millisecond)
		}
		panic(http.ErrAbortHandler)
	}

	// The header Host is signed, so it stays as it is.
	forwarded := request.Clone(request.Context())
	forwarded.URL.Scheme, forwarded.URL.Host, _ = strings.Cut(bucketServer().Endpoint, "://")
	response, err := p.transport.RoundTrip(forwarded)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	defer response.Body.Close()

	if mode == loseResponse {
		panic(http.ErrAbortHandler)
	}
	p.objectBytes.Store(max(p.objectBytes.Load(), request.ContentLength))

	maps.Copy(writer.Header(), response.Header)
	writer.WriteHeader(response.StatusCode)
	// A node that is killed does not read the rest.
	size, _ := io.Copy(writer, response.Body)
	p.downloaded.Add(size)
}

func offloadedBytes(node *harness.Node) int64 {
	return harness.Must(node.Metric("kubemq_events_offloaded_bytes"))
}

func waitUntilOffloaded(node *harness.Node) {
	harness.Wait(func() error {
		stored, err := node.Metric("kubemq_events_stored_bytes")
		if err != nil {
			return err
		}

		offloaded, err := node.Metric("kubemq_events_offloaded_bytes")
		if err != nil || offloaded == 0 || stored > maxLocalBytes {
			return fmt.Errorf("node %s has %d bytes in the bucket, and still %d on its disk", node.Name, offloaded, stored)
		}
		return nil
	})
}

// oneChannel returns a load whose batches have 1 MiB of bodies each.
func oneChannel(body func(size int) []byte) load {
	return newLoad(32, eventsPerMiB, 1, func() []byte { return body(bodyBytes) })
}

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	pb "github.com/kubemq-io/protobuf/go"
)

const (
	tenantTag = "tenant"
	// How long a worker of quietTenant takes for a job on average, and how often the quiet tenant sends one.
	jobDuration      = 5 * time.Millisecond
	quietJobInterval = 10 * time.Millisecond
)

var taggedMessages atomic.Int64

// nextTenant returns each of the -keys in turn.
func nextTenant() string {
	return strconv.FormatInt(taggedMessages.Add(1)%int64(*keys), 10)
}

// fill publishes -count messages, rounded up to whole batches, and leaves them in the queue.
func fill(m *meter) {
	broker := forSystem(clients)()
	bodies := slices.Repeat([][]byte{randomBody()}, *batch)

	var claimed atomic.Int64
	for range *inFlight / *batch {
		go func() {
			for claimed.Add(int64(*batch))-int64(*batch) < int64(*count) {
				broker.publish(bodies)
				m.messages.Add(int64(*batch))
			}
		}()
	}
}

// quietTenant measures the time from the send of a tenant's only job until a worker has it. The -connections workers
// also run whatever else the queue holds.
func quietTenant(m *meter) {
	// A job that an earlier run has left behind has another tenant.
	tenant := fmt.Sprint("quiet-", started.UnixNano())
	received := make(chan time.Time, 1)
	run := func(message *pb.QueueMessage) {
		if message.Tags[tenantTag] == tenant {
			received <- time.Now()
		}
		// With equal jobs, the workers would share each flush and fall into step, so that all are busy at once.
		time.Sleep(rand.N(2 * jobDuration))
	}
	for i := range *connections {
		startKubeMQJobs(fmt.Sprint("worker-", i), run, func() {})
	}

	sender := dialKubeMQ()
	job := &pb.QueueMessage{ClientID: tenant, Channel: *queue, Body: randomBody(), Tags: map[string]string{tenantTag: tenant}}
	repeat(func() {
		sent := time.Now()
		if result := checked(sender.SendQueueMessage(context.Background(), job)); result.IsError {
			log.Fatal(result.Error)
		}

		m.recordLatency((<-received).Sub(sent))
		m.messages.Add(1)
		time.Sleep(quietJobInterval)
	})
}

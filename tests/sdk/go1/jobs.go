// The sender and the workers of tests/sdk/jobs.

package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/kubemq-io/kubemq-go"
	"github.com/kubemq-io/kubemq-go/queues_stream"
)

const (
	jobQueue          = "hooks"
	jobWorkers        = 8
	heartbeatInterval = time.Second
	jobRetryBackoff   = 200 * time.Millisecond
)

type jobWorker struct {
	*world

	// The heartbeat uses the client for receipts too.
	lock     sync.Mutex
	receipts *kubemq.Client
}

func init() {
	scenarios["tenant_jobs"] = tenantJobs
}

func tenantJobs(w *world) {
	// The script has its own timeouts.
	w.ctx = context.Background()

	response, err := http.Get(os.Getenv("THIRD_PARTY") + "/jobs")
	must(err)
	defer response.Body.Close()
	jobs, err := io.ReadAll(response.Body)
	must(err)

	client := w.client()
	defer client.Close()
	batch := client.NewQueueMessages()
	for _, job := range strings.Fields(string(jobs)) {
		tenant, _, _ := strings.Cut(job, "/")
		batch.Add(client.NewQueueMessage().SetChannel(jobQueue).SetBody([]byte(job)).AddTag("tenant", tenant))
	}

	results, err := batch.Send(w.ctx)
	must(err)
	for _, result := range results {
		check(!result.IsError, "%s", result.Error)
	}

	w.restartServer("sent")
	for range jobWorkers {
		go func() {
			worker := &jobWorker{world: w}
			for {
				worker.workUntilError()
				time.Sleep(jobRetryBackoff)
			}
		}()
	}
	w.restartServer("rolling")
}

// workUntilError runs jobs from the next node.
func (w *jobWorker) workUntilError() {
	host, port := w.address()
	client, err := queues_stream.NewQueuesStreamClient(w.ctx, queues_stream.WithAddress(host, port),
		queues_stream.WithClientId("go1"))
	if err != nil {
		return
	}
	defer client.Close()

	for {
		response, err := client.Poll(w.ctx, request(jobQueue, 1).SetWaitTimeout(5000))
		if err != nil {
			return
		}

		for _, message := range response.Messages {
			if w.runJob(message) != nil {
				return
			}
		}
	}
}

func (w *jobWorker) runJob(message *queues_stream.QueueMessage) error {
	receipt := message.Tags["x-kubemq-receipt"]
	url := fmt.Sprintf("%s/call/%s/%d", os.Getenv("THIRD_PARTY"), message.Body, message.Attributes.ReceiveCount)

	running, finish := context.WithCancel(w.ctx)
	go w.heartbeat(running, receipt)
	response, err := http.Get(url)
	finish()
	if err != nil {
		return err
	}
	response.Body.Close()

	if response.StatusCode == http.StatusTooManyRequests {
		return message.ReQueue(fmt.Sprintf("%s..key.%ss", jobQueue, response.Header.Get("Retry-After")))
	}

	// The stream may be gone by now. If it is not, the second ack lets the SDK forget the message.
	w.useReceipt("ack", receipt)
	return message.Ack()
}

func (w *jobWorker) heartbeat(running context.Context, receipt string) {
	for {
		select {
		case <-running.Done():
			return
		case <-time.After(heartbeatInterval):
			w.useReceipt("extend", receipt)
		}
	}
}

// useReceipt stays with one node, and moves to the next when that fails.
func (w *jobWorker) useReceipt(action, receipt string) {
	w.lock.Lock()
	defer w.lock.Unlock()

	for !w.tryReceipt(action, receipt) {
		time.Sleep(jobRetryBackoff)
	}
}

func (w *jobWorker) tryReceipt(action, receipt string) bool {
	if w.receipts == nil {
		client, err := kubemq.NewClient(w.ctx, w.with(kubemq.WithClientId("go1"))...)
		if err != nil {
			return false
		}
		w.receipts = client
	}

	response, err := w.receipts.NewQuery().SetChannel("kubemq.cluster.internal.requests").SetMetadata(action).
		SetBody(fmt.Appendf(nil, `{"receipt": %q}`, receipt)).SetTimeout(5 * time.Second).Send(w.ctx)
	if err == nil && response.Executed {
		return true
	}

	w.receipts.Close()
	w.receipts = nil
	return false
}

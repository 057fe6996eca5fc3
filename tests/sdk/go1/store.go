package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kubemq-io/kubemq-go"
)

func init() {
	for id, scenario := range map[string]func(*world){
		"store_send":           storeSend,
		"store_stream":         storeStream,
		"store_new_only":       storeNewOnly,
		"store_first":          func(w *world) { storeFrom(w, kubemq.StartFromFirstEvent(), 1) },
		"store_last":           func(w *world) { storeFrom(w, kubemq.StartFromLastEvent(), 10) },
		"store_sequence":       func(w *world) { storeFrom(w, kubemq.StartFromSequence(4), 4) },
		"store_sequence_ahead": storeSequenceAhead,
		"store_gaps":           storeGaps,
		"store_time":           storeTime,
		"store_delta":          storeDelta,
		"store_groups":         storeGroups,
		"store_resume":         storeResume,
		"store_closed":         storeClosed,
		"store_duplicate_ids":  storeDuplicateIDs,
		"store_large":          storeLarge,
		"store_wildcards":      storeWildcards,
		"store_reconnect":      func(w *world) { storeReconnect(w, "kill") },
		"store_restart":        func(w *world) { storeReconnect(w, "stop") },
	} {
		scenarios[id] = scenario
	}
}

func (w *world) follow(client *kubemq.Client, channel, group string, start kubemq.SubscriptionOption) *inbox {
	return collect(w, func(ctx context.Context, failures chan error) (<-chan *kubemq.EventStoreReceive, error) {
		return client.SubscribeToEventsStore(ctx, channel, group, failures, start)
	}, func(e *kubemq.EventStoreReceive) delivery {
		return delivery{id: e.Id, channel: e.Channel, metadata: e.Metadata, body: string(e.Body), tags: e.Tags,
			sequence: e.Sequence, timestamp: e.Timestamp}
	})
}

func (w *world) store(client *kubemq.Client, channel string, bodies ...string) {
	for _, body := range bodies {
		result, err := client.NewEventStore().SetChannel(channel).SetBody([]byte(body)).Send(w.ctx)
		must(err)
		check(result.Sent && result.Err == nil, "%+v", result)
	}
}

// at reports whether an event has this sequence. Over REST the SDK exposes no sequences, timestamps or result ids.
func (w *world) at(one delivery, sequence int) bool {
	return w.rest || one.sequence == uint64(sequence)
}

func storeSend(w *world) {
	client := w.client()
	defer client.Close()
	result, err := client.NewEventStore().SetId("my-id").SetChannel(w.queue).SetMetadata("metadata").
		SetBody([]byte("body")).AddTag("key", "value").Send(w.ctx)
	must(err)
	check(result.Sent && (w.rest || result.Id == "my-id"), "%+v", result)
	i := w.follow(client, w.queue, "", kubemq.StartFromFirstEvent())
	i.has("body")
	one := i.all()[0]
	check(one.id == "my-id" && one.metadata == "metadata" && one.tags["key"] == "value" && one.channel == w.queue, "%+v", one)
	check(w.at(one, 1) && (w.rest || time.Since(one.timestamp).Abs() < time.Minute), "%+v", one)
}

func storeStream(w *world) {
	client := w.client()
	defer client.Close()
	events, results, failures := make(chan *kubemq.EventStore), make(chan *kubemq.EventStoreResult, 100), make(chan error, 1)
	go client.StreamEventsStore(w.ctx, events, results, failures)
	for _, body := range texts(1, 100) {
		events <- client.NewEventStore().SetId("id-" + body).SetChannel(w.queue).SetBody([]byte(body))
	}
	for _, body := range texts(1, 100) {
		select {
		case result := <-results:
			check(result.Sent && result.Id == "id-"+body, "%+v", result)
		case err := <-failures:
			must(err)
		case <-time.After(waitTimeout):
			check(false, "no result for %s", body)
		}
	}
	w.follow(client, w.queue, "", kubemq.StartFromFirstEvent()).has(texts(1, 100)...)
}

// firstNew stores events one at a time until the subscriber receives one.
func (w *world) firstNew(client *kubemq.Client, i *inbox) delivery {
	number := 0
	until("a new event", func() bool {
		number++
		w.store(client, w.queue, fmt.Sprintf("new %d", number))
		return len(i.all()) > 0
	})
	return i.all()[0]
}

func storeNewOnly(w *world) {
	client := w.client()
	defer client.Close()
	w.store(client, w.queue, texts(1, 3)...)
	first := w.firstNew(client, w.follow(client, w.queue, "", kubemq.StartFromNewEvents()))
	check(strings.HasPrefix(first.body, "new") && (w.rest || first.sequence > 3), "%+v", first)
}

// storeFrom stores ten events and expects those from sequence first onward, followed by events stored later.
func storeFrom(w *world, start kubemq.SubscriptionOption, first int) {
	client := w.client()
	defer client.Close()
	w.store(client, w.queue, texts(1, 10)...)
	i := w.follow(client, w.queue, "", start)
	i.has(texts(first, 10)...)
	w.store(client, w.queue, texts(11, 12)...)
	i.has(texts(first, 12)...)
	for index, one := range i.all() {
		check(w.at(one, first+index), "%+v", one)
	}
}

func storeSequenceAhead(w *world) {
	client := w.client()
	defer client.Close()
	w.store(client, w.queue, texts(1, 3)...)
	i := w.follow(client, w.queue, "", kubemq.StartFromSequence(4))
	first := w.firstNew(client, i)
	check(first.body == "new 1" && w.at(first, 4), "%+v", first)
}

func storeGaps(w *world) {
	client := w.client()
	defer client.Close()
	i := w.follow(client, "compacted", "", kubemq.StartFromSequence(2))
	i.has("3", "7", "8", "10")
	w.store(client, "compacted", "11")
	i.has("3", "7", "8", "10", "11")
	for index, sequence := range []int{3, 7, 8, 10, 11} {
		check(w.at(i.all()[index], sequence), "%+v", i.all())
	}
}

func storeTime(w *world) {
	client := w.client()
	defer client.Close()
	w.store(client, w.queue, texts(1, 5)...)
	time.Sleep(2500 * time.Millisecond)
	moment := time.Now().Add(-time.Second)
	w.store(client, w.queue, texts(6, 10)...)
	w.follow(client, w.queue, "", kubemq.StartFromTime(moment)).has(texts(6, 10)...)
}

func storeDelta(w *world) {
	client := w.client()
	defer client.Close()
	w.store(client, w.queue, texts(1, 5)...)
	pausedAt := time.Now()
	time.Sleep(5 * time.Second)
	w.store(client, w.queue, texts(6, 10)...)

	// The start falls into the pause, however long the sends took.
	w.follow(client, w.queue, "", kubemq.StartFromTimeDelta(time.Since(pausedAt)-time.Second)).has(texts(6, 10)...)
}

func storeGroups(w *world) {
	one, two := w.named("one"), w.named("two")
	defer one.Close()
	defer two.Close()
	first := w.follow(one, w.queue, "group", kubemq.StartFromFirstEvent())
	second := w.follow(two, w.queue, "group", kubemq.StartFromFirstEvent())
	// Wait until both have joined the group before sending the events under test.
	until("both members", func() bool {
		w.store(one, w.queue, probe)
		return first.probed() && second.probed()
	})
	w.store(one, w.queue, texts(1, 100)...)
	expectShared(texts(1, 100), first, second)
	for _, member := range []*inbox{first, second} {
		check(slices.IsSortedFunc(member.all(), func(a, b delivery) int { return int(a.sequence) - int(b.sequence) }),
			"events are out of order")
	}
}

func storeResume(w *world) {
	sender, client := w.client(), w.named("resumes")
	defer sender.Close()
	defer client.Close()
	w.store(sender, w.queue, texts(1, 5)...)
	first := w.follow(client, w.queue, "", kubemq.StartFromFirstEvent())
	first.has(texts(1, 5)...)
	first.unsubscribe()
	// The SDK cancels the call in the background, without notice, and drops any event that arrives before then.
	time.Sleep(500 * time.Millisecond)
	w.store(sender, w.queue, texts(6, 8)...)
	w.follow(client, w.queue, "", kubemq.StartFromFirstEvent()).has(texts(6, 8)...)
}

func storeClosed(w *world) {
	sender, client := w.client(), w.named("closes")
	defer sender.Close()
	w.store(sender, w.queue, texts(1, 5)...)
	w.follow(client, w.queue, "", kubemq.StartFromFirstEvent()).has(texts(1, 5)...)
	must(client.Close())
	w.store(sender, w.queue, texts(6, 8)...)
	client = w.named("closes")
	defer client.Close()
	i := w.follow(client, w.queue, "", kubemq.StartFromFirstEvent())
	until("the last event", func() bool { return slices.Contains(i.bodies(), "8") })
	bodies := i.bodies()
	check(len(bodies) >= 3 && slices.Equal(bodies, texts(9-len(bodies), 8)), "%v", bodies)
}

func storeWildcards(w *world) {
	client := w.client()
	defer client.Close()
	i := w.follow(client, w.queue+".*", "", kubemq.StartFromFirstEvent())
	until("the subscription error", func() bool { return len(i.errors()) > 0 })
	check(strings.Contains(i.errors()[0].Error(), "Error 107"), "%v", i.errors())
}

func storeDuplicateIDs(w *world) {
	one, two := w.client(), w.client()
	defer one.Close()
	defer two.Close()
	first := w.follow(one, w.queue, "", kubemq.StartFromFirstEvent())
	w.store(two, w.queue, "1")
	first.has("1")
	second := w.follow(two, w.queue, "", kubemq.StartFromFirstEvent())
	other := w.follow(two, w.queue+".other", "", kubemq.StartFromFirstEvent())
	w.store(one, w.queue, "2")
	w.store(one, w.queue+".other", "3")
	first.has("1", "2")
	until("the event on the second subscription", func() bool { return slices.Contains(second.bodies(), "2") })
	other.has("3")
}

func storeLarge(w *world) {
	client := w.client()
	defer client.Close()
	w.store(client, w.queue, large)
	i := w.follow(client, w.queue, "", kubemq.StartFromFirstEvent())
	until("the event", func() bool { return len(i.all()) > 0 })
	check(i.all()[0].body == large, "the body changed")
}

func storeReconnect(w *world, how string) {
	client, sender := w.named("go1"), w.client()
	defer client.Close()
	defer sender.Close()
	i := w.follow(client, w.queue, "", kubemq.StartFromFirstEvent())
	w.store(sender, w.queue, texts(1, 5)...)
	i.has(texts(1, 5)...)
	w.restartServer(how)
	until("the connection", func() bool {
		_, err := sender.Ping(w.ctx)
		return err == nil
	})
	w.store(sender, w.queue, texts(6, 10)...)
	until("the last event", func() bool { return slices.Contains(i.bodies(), "10") })
	// Events that were in flight when the server went down may be delivered twice.
	check(slices.Equal(distinct(i.bodies()), texts(1, 10)), "%v", i.bodies())
}

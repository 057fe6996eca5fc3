package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/kubemq-io/kubemq-go"
)

func init() {
	for id, scenario := range map[string]func(*world){
		"command_answer":  commandAnswer,
		"command_error":   commandError,
		"command_timeout": commandTimeout,
		"query_answer":    queryAnswer,
		"query_error":     queryError,
		"query_timeout":   queryTimeout,
		"query_cache":     queryCache,
		"query_large":     queryLarge,
	} {
		scenarios[id] = scenario
	}
	for name, k := range map[string]kind{"command": commands, "query": queries} {
		scenarios[name+"_groups"] = func(w *world) { requestGroups(w, k) }
		scenarios[name+"_wildcards"] = func(w *world) { requestWildcards(w, k) }
		scenarios[name+"_concurrent"] = func(w *world) { requestConcurrent(w, k) }
		scenarios[name+"_duplicate_ids"] = func(w *world) { requestDuplicateIDs(w, k) }
		scenarios[name+"_reconnect"] = func(w *world) { requestReconnect(w, k, "kill") }
		scenarios[name+"_restart"] = func(w *world) { requestReconnect(w, k, "stop") }
	}
}

// respond subscribes to commands. It echoes their tags, and returns an error if the body is "fail".
func (w *world) respond(client *kubemq.Client, channel, group string) *inbox {
	return collect(w, func(ctx context.Context, failures chan error) (<-chan *kubemq.CommandReceive, error) {
		return client.SubscribeToCommands(ctx, channel, group, failures)
	}, func(c *kubemq.CommandReceive) delivery {
		response := client.NewResponse().SetRequestId(c.Id).SetResponseTo(c.ResponseTo).SetTags(c.Tags).SetExecutedAt(time.Now())
		if string(c.Body) == "fail" {
			response.SetError(errors.New("it failed"))
		}
		_ = response.Send(w.ctx)
		return delivery{id: c.Id, channel: c.Channel, metadata: c.Metadata, body: string(c.Body), tags: c.Tags}
	})
}

// respondToQueries subscribes to queries. It replies with their metadata, body and tags, and returns an error if the
// body is "fail".
func (w *world) respondToQueries(client *kubemq.Client, channel, group string) *inbox {
	return collect(w, func(ctx context.Context, failures chan error) (<-chan *kubemq.QueryReceive, error) {
		return client.SubscribeToQueries(ctx, channel, group, failures)
	}, func(q *kubemq.QueryReceive) delivery {
		response := client.NewResponse().SetRequestId(q.Id).SetResponseTo(q.ResponseTo).SetMetadata(q.Metadata).
			SetBody(append([]byte("answer to "), q.Body...)).SetTags(q.Tags).SetExecutedAt(time.Now())
		if string(q.Body) == "fail" {
			response.SetError(errors.New("it failed"))
		}
		_ = response.Send(w.ctx)
		return delivery{id: q.Id, channel: q.Channel, metadata: q.Metadata, body: string(q.Body), tags: q.Tags}
	})
}

// executed reports whether a request was executed. Over REST the SDK's responders cannot set that flag.
func (w *world) executed(reported bool) bool {
	return reported || w.rest
}

func (w *world) command(client *kubemq.Client, body string, timeout time.Duration) (*kubemq.CommandResponse, error) {
	return client.NewCommand().SetChannel(w.queue).SetMetadata("metadata").SetBody([]byte(body)).AddTag("key", "value").
		SetTimeout(timeout).Send(w.ctx)
}

func (w *world) query(client *kubemq.Client, body string, timeout time.Duration) (*kubemq.QueryResponse, error) {
	return client.NewQuery().SetChannel(w.queue).SetMetadata("metadata").SetBody([]byte(body)).AddTag("key", "value").
		SetTimeout(timeout).Send(w.ctx)
}

// commandsReady sends probes until every responder has seen one.
func (w *world) commandsReady(client *kubemq.Client, inboxes ...*inbox) {
	until("the responders", func() bool {
		response, err := w.command(client, probe, time.Second)
		return err == nil && w.executed(response.Executed) && !slices.ContainsFunc(inboxes, func(i *inbox) bool { return !i.probed() })
	})
}

func (w *world) queriesReady(client *kubemq.Client, inboxes ...*inbox) {
	until("the responders", func() bool {
		response, err := w.query(client, probe, time.Second)
		return err == nil && w.executed(response.Executed) && !slices.ContainsFunc(inboxes, func(i *inbox) bool { return !i.probed() })
	})
}

func commandAnswer(w *world) {
	client := w.client()
	defer client.Close()
	i := w.respond(client, w.queue, "")
	w.commandsReady(client, i)
	response, err := w.command(client, "body", 10*time.Second)
	must(err)
	check(w.executed(response.Executed) && response.Error == "" && response.Tags["key"] == "value", "%+v", response)
	i.has("body")
	one := i.all()[0]
	check(one.metadata == "metadata" && one.tags["key"] == "value" && one.channel == w.queue && one.id != "", "%+v", one)
}

func commandError(w *world) {
	client := w.client()
	defer client.Close()
	w.commandsReady(client, w.respond(client, w.queue, ""))
	response, err := w.command(client, "fail", 10*time.Second)
	must(err)
	check(!response.Executed && response.Error == "it failed", "%+v", response)
}

func isTimeout(err error, started time.Time) {
	check(err != nil && strings.Contains(err.Error(), "Error 301"), "%v", err)
	took := time.Since(started)
	check(took > 950*time.Millisecond && took < 10*time.Second, "after %v", took)
}

func commandTimeout(w *world) {
	client := w.client()
	defer client.Close()
	started := time.Now()
	_, err := w.command(client, "body", time.Second)
	isTimeout(err, started)
}

func queryAnswer(w *world) {
	client := w.client()
	defer client.Close()
	i := w.respondToQueries(client, w.queue, "")
	w.queriesReady(client, i)
	response, err := w.query(client, "body", 10*time.Second)
	must(err)
	check(w.executed(response.Executed) && response.Error == "" && !response.CacheHit, "%+v", response)
	check(string(response.Body) == "answer to body" && response.Metadata == "metadata" && response.Tags["key"] == "value", "%+v", response)
	i.has("body")
	check(i.all()[0].metadata == "metadata" && i.all()[0].tags["key"] == "value", "%+v", i.all()[0])
}

func queryError(w *world) {
	client := w.client()
	defer client.Close()
	w.queriesReady(client, w.respondToQueries(client, w.queue, ""))
	response, err := w.query(client, "fail", 10*time.Second)
	must(err)
	check(!response.Executed && response.Error == "it failed", "%+v", response)
}

func queryTimeout(w *world) {
	client := w.client()
	defer client.Close()
	started := time.Now()
	_, err := w.query(client, "body", time.Second)
	isTimeout(err, started)
}

func queryCache(w *world) {
	client := w.client()
	defer client.Close()
	i := w.respondToQueries(client, w.queue, "")
	w.queriesReady(client, i)
	// This SDK sends the TTL in milliseconds.
	for round, hit := range []bool{false, true, true, false} {
		if round == 3 {
			time.Sleep(2 * time.Second)
		}
		response, err := client.NewQuery().SetChannel(w.queue).SetBody([]byte("body")).SetTimeout(10 * time.Second).
			SetCacheKey("key").SetCacheTTL(2 * time.Second).Send(w.ctx)
		must(err)
		check(w.executed(response.Executed) && string(response.Body) == "answer to body" && response.CacheHit == hit, "%+v", response)
	}
	i.has("body", "body")
}

func queryLarge(w *world) {
	client := w.client()
	defer client.Close()
	i := w.respondToQueries(client, w.queue, "")
	w.queriesReady(client, i)
	response, err := w.query(client, large, waitTimeout)
	must(err)
	check(string(response.Body) == "answer to "+large, "the response body changed")
	until("the query", func() bool { return len(i.all()) > 0 })
	check(i.all()[0].body == large, "the body changed")
}

// kind holds the operations that commands and queries have in common.
type kind struct {
	serve func(w *world, client *kubemq.Client, channel, group string) *inbox
	ready func(w *world, client *kubemq.Client, responders ...*inbox)
	// sendRequest sends a request and returns an error unless it was executed.
	sendRequest func(w *world, client *kubemq.Client, body string) error
}

var commands = kind{(*world).respond, (*world).commandsReady, func(w *world, client *kubemq.Client, body string) error {
	response, err := w.command(client, body, 10*time.Second)
	if err == nil && !w.executed(response.Executed) {
		err = errors.New("not executed")
	}
	return err
}}

var queries = kind{(*world).respondToQueries, (*world).queriesReady, func(w *world, client *kubemq.Client, body string) error {
	response, err := w.query(client, body, 10*time.Second)
	if err == nil && string(response.Body) != "answer to "+body {
		err = errors.New("response to a different request: " + string(response.Body))
	}
	return err
}}

func requestGroups(w *world, k kind) {
	client := w.client()
	defer client.Close()
	one, two := k.serve(w, client, w.queue, "group"), k.serve(w, client, w.queue, "group")
	k.ready(w, client, one, two)
	for _, body := range texts(1, 60) {
		must(k.sendRequest(w, client, body))
	}
	expectShared(texts(1, 60), one, two)
}

func requestWildcards(w *world, k kind) {
	client := w.client()
	defer client.Close()
	i := k.serve(w, client, w.queue+".*", "")
	w.queue += ".a"
	k.ready(w, client, i)
	must(k.sendRequest(w, client, "body"))
	i.has("body")
	check(i.all()[0].channel == w.queue, "%+v", i.all()[0])
}

func requestConcurrent(w *world, k kind) {
	client := w.client()
	defer client.Close()
	i := k.serve(w, client, w.queue, "")
	k.ready(w, client, i)
	failures := make(chan error, 50)
	for _, body := range texts(1, 50) {
		go func() { failures <- k.sendRequest(w, client, body) }()
	}
	for range 50 {
		must(<-failures)
	}
	expectShared(texts(1, 50), i)
}

func requestDuplicateIDs(w *world, k kind) {
	first, second, sender := w.client(), w.client(), w.client()
	defer first.Close()
	defer second.Close()
	defer sender.Close()
	one, two := k.serve(w, first, w.queue, ""), k.serve(w, second, w.queue, "")
	k.ready(w, sender, one, two)
	for _, body := range texts(1, 20) {
		must(k.sendRequest(w, sender, body))
	}
	expectShared(texts(1, 20), one)
	expectShared(texts(1, 20), two)
}

func requestReconnect(w *world, k kind, how string) {
	client, sender := w.named("go1"), w.client()
	defer client.Close()
	defer sender.Close()
	i := k.serve(w, client, w.queue, "")
	k.ready(w, sender, i)
	w.restartServer(how)
	k.ready(w, sender, i)
	must(k.sendRequest(w, sender, "body"))
	i.has("body")
}

package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"

	"kubemq-tests/soak/harness"
)

var (
	postgres = sync.OnceValue(func() *harness.Postgres { return harness.StartPostgres(filepath.Join(*services, "postgres")) })
	redis    = sync.OnceValue(func() *harness.Redis { return harness.StartRedis(filepath.Join(*services, "redis")) })
)

// secret stores a value that the API accepts only as a reference, and returns the reference.
func secret(name, value string) string {
	harness.Check(os.WriteFile(file(name+".secret"), []byte(value), 0o600))
	return "secret:" + name + ".secret"
}

func endpoint(kind string, properties object) object {
	return object{"kind": kind, "properties": properties}
}

func (t *trial) queue() object {
	return endpoint("kubemq.queue", object{"channel": t.channel})
}

// bind creates a binding and waits until it runs. It returns a function that deletes it.
func (t *trial) bind(source, target object) func() {
	type binding struct{ Status struct{ State string } }

	path := "/bindings/" + t.channel
	t.api("PUT", path, object{"spec": object{"source": source, "target": target}})
	waitUntil("the binding", func() bool { return decode[binding](t.api("GET", path, object{})).Status.State == "running" })

	return func() { t.api("DELETE", path, object{}) }
}

// measureTarget measures a binding that empties a full queue.
func (t *trial) measureTarget(target object) {
	path := "/channels/queues/" + t.channel
	t.fill(t.channel, nil)
	t.api("POST", path+"/pause", object{})
	defer t.bind(t.queue(), target)()

	t.measure(func() {
		t.api("POST", path+"/resume", object{})
		t.waitForLength(t.channel, 0)
	})
}

func toPostgresTable(t *trial) {
	toPostgres(t, object{"table": "arrivals", "key": "id"})
}

func toPostgresStatement(t *trial) {
	toPostgres(t, object{"statement": "INSERT INTO arrivals VALUES (:body.id, :body.text)"})
}

func toPostgres(t *trial, properties object) {
	harness.Must(postgres().Query("CREATE UNLOGGED TABLE arrivals (id bigint PRIMARY KEY, text text)"))
	properties["connection"] = secret("postgres", postgres().URL)
	t.measureTarget(endpoint("stores.postgres", properties))

	const bodies = `SELECT format('{"id":%9s,"text":"%s"}', id, text) FROM arrivals; DROP TABLE arrivals`
	t.arriveLines([]byte(harness.Must(postgres().Query(bodies))))
}

func fromPostgres(t *trial) {
	harness.Must(postgres().Query("DROP TABLE IF EXISTS outbox; CREATE UNLOGGED TABLE outbox (id bigserial PRIMARY KEY, body text)"))
	t.run("channels", "create", "--type", "queues", t.channel)
	insert := fmt.Sprintf("COPY outbox (body) FROM '%s'; ANALYZE outbox; NOTIFY outbox", t.writeLines())

	source := object{"connection": secret("postgres", postgres().URL), "table": "outbox", "body_column": "body", "notify_channel": "outbox"}
	defer t.bind(endpoint("stores.postgres", source), t.queue())()

	t.measure(func() {
		harness.Must(postgres().Query(insert))
		t.waitForLength(t.channel, len(t.bodies))
	})

	t.drain(t.channel)
}

func toRedis(t *trial) {
	t.measureTarget(endpoint("cache.redis", object{"url": redis().URL, "key": "{body.id}"}))

	const takeAll = "local all = {} for i, key in ipairs(redis.call('KEYS', '*')) do all[i] = redis.call('GETDEL', key) end return all"
	t.arriveLines([]byte(harness.Must(redis().Query("EVAL", takeAll, "0"))))
}

func toHTTP(t *trial) {
	service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		if request.Method == http.MethodPost {
			t.arrive(harness.Must(io.ReadAll(request.Body)))
		}
	}))
	defer service.Close()

	t.measureTarget(endpoint("http", object{"url": service.URL}))
}

func fromHTTP(t *trial) {
	// Every node runs the source, and only one can have this port.
	address := harness.Address(harness.ReservePort())
	defer t.bind(endpoint("http", object{"listen": address, "methods": "post", "path": "/"}), t.queue())()
	waitUntil("the source", func() bool {
		connection, err := net.Dial("tcp", address)
		return err == nil && connection.Close() == nil
	})

	t.measure(func() {
		t.eachMessage(func(body []byte) { t.exchange("POST", "http://"+address, "", body) })
	})

	t.drain(t.channel)
}

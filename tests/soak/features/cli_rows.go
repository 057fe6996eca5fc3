package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"iter"
	"os"

	"kubemq-tests/soak/harness"
)

func cliSend(t *trial) {
	t.measureCommand("queues", "send", t.channel, "@"+t.writeLines(), "--lines")
	t.drain(t.channel)
}

func cliReceive(t *trial) {
	t.fill(t.channel, nil)
	t.measureCommand("queues", "receive", t.channel, "--messages", fmt.Sprint(len(t.bodies)))

	arriveAsText(t)
	t.waitForLength(t.channel, 0)
}

func cliReceiveJSON(t *trial) {
	type printed struct {
		Body json.RawMessage `json:"body_json"`
	}

	t.fill(t.channel, nil)
	t.measureCommand("queues", "receive", t.channel, "--messages", fmt.Sprint(len(t.bodies)), "--output", "json")

	for line := range readLines("stdout") {
		t.arrive(decode[printed](line).Body)
	}
	t.waitForLength(t.channel, 0)
}

func cliStoreEvents(t *trial) {
	t.measureCommand("events_store", "send", t.channel, "@"+t.writeLines(), "--lines")
	t.replay()
}

func cliReplay(t *trial) {
	t.store()
	t.measureCommand("events_store", "receive", t.channel, "--start-first", "--messages", fmt.Sprint(len(t.bodies)))
	arriveAsText(t)
}

func cliExport(t *trial) {
	t.fill(t.channel, nil)
	t.measureCommand("queues", "export", t.channel, "--file", "export")

	for line := range readLines("export") {
		t.arrive([]byte(decode[struct{ Body string }](line).Body))
	}
}

func cliImport(t *trial) {
	t.fill(t.channel+".original", nil)
	t.run("queues", "export", t.channel+".original", "--file", "export")

	t.measureCommand("queues", "import", t.channel, "export")
	t.drain(t.channel)
}

// arriveAsText records the bodies that the last command has printed between its headings.
func arriveAsText(t *trial) {
	for line := range readLines("stdout") {
		if start := bytes.Index(line, []byte(`{"id":`)); start >= 0 {
			t.arrive(bytes.TrimSpace(line[start:]))
		}
	}
}

func readLines(name string) iter.Seq[[]byte] {
	return bytes.Lines(harness.Must(os.ReadFile(file(name))))
}

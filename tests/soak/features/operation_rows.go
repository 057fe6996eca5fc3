package main

import (
	"os"
	"time"

	pb "github.com/kubemq-io/protobuf/go"

	"kubemq-tests/soak/harness"
)

func move(t *trial) {
	t.fill(t.channel+".from", nil)
	t.measureCommand("queues", "move", t.channel+".from", t.channel, "--yes")
	t.drain(t.channel)
}

func redrive(t *trial) {
	deadLetters := t.channel + ".dead"
	t.fill(t.channel, &pb.QueueMessagePolicy{MaxReceiveCount: 1, MaxReceiveQueue: deadLetters})

	t.during(func(worker *trial) {
		worker.consume(t.channel, pb.QueuesDownstreamRequestType_NAckAll, func(*pb.QueueMessage) {})
		t.waitForLength(deadLetters, len(t.bodies))
	})

	t.measureCommand("queues", "redrive", deadLetters, "--yes")
	t.drain(t.channel)
}

// fireSchedule fires ticks through the API, because those of the clock come once a minute at most.
func fireSchedule(t *trial) {
	t.run("schedules", "set", t.channel, "@yearly", t.channel, string(t.bodies[0]))

	t.measure(func() {
		for range t.bodies {
			t.api("POST", "/schedules/"+t.channel+"/fire", object{})
		}
	})

	// Every tick has the same body, so they are only counted.
	t.waitForLength(t.channel, len(t.bodies))
	inParallel(1, t.bodies, t.arrive)
}

func backup(t *trial) {
	t.fill(t.channel, nil)
	t.measureCommand("backup", "save", "backup")

	restored := newNode("restored", false)
	restoreBackup(restored)
	drainRestored(t, restored)
}

func restore(t *trial) {
	t.fill(t.channel, nil)
	t.run("backup", "save", "backup")

	restored := newNode("restored", false)
	t.measure(func() { t.cost.command = restoreBackup(restored) })
	// The command needs no broker.
	t.cost.broker = 0
	drainRestored(t, restored)
}

func restoreBackup(n *node) time.Duration {
	defer os.Remove(file("backup"))
	return runProgram(n.Node, "backup", "restore", "backup", "--data", n.Data)
}

func drainRestored(t *trial, n *node) {
	restored := connect(n)
	defer restored.discard()

	t.during(func(reader *trial) {
		reader.cluster = restored
		reader.drain(t.channel)
	})
}

// start measures the time until all nodes are ready again after a crash, with the messages in a queue.
func start(t *trial) {
	t.fill(t.channel, nil)
	for _, n := range t.nodes {
		n.Kill()
	}

	t.measure(func() {
		inParallel(len(t.nodes), t.nodes, func(n *harness.Node) {
			n.Start()
			waitUntil("node "+n.Name, func() bool { return n.Ready() == nil })
		})
	})

	t.reconnect()
	t.drain(t.channel)
}

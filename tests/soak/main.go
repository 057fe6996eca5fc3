// Command soak ages a cluster of three nodes under mixed traffic and faults. See README.md.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const (
	// Only a cluster that is stuck takes this long to reach a state, also on a busy machine.
	waitTimeout     = 3 * time.Minute
	minutesPerRound = 5
)

// The limits are small, so that minutes of traffic outgrow segments and caches.
var settings = []string{
	"store.segmentSize=1MiB", "store.snapshotIdle=3",
	"limits.tailCache=1MiB", "limits.index=4MiB", "limits.ingest=32MiB", "limits.answers=32MiB",
	// Memory must not depend on the machine's cores.
	"workerThreads=2",
}

// Stored events are packed and compacted all through the run. The previous release does not know this setting.
var currentSettings = append([]string{"store.packAfter=2s"}, settings...)

// Each workload registers its applications and checks with the soak.
var workloads = []func(*soak){
	addEvents, addQueues, addKafka, addResumingSubscriber, addCompaction, addExpiringKeys, addSizeLimit, addTransactions,
}

type soak struct {
	cluster harness.Cluster
	// It chooses the faults, and only the main goroutine uses it.
	random *rand.Rand

	senders   applications
	consumers applications
	// A restore rolls these back.
	channels []*ledger.Channel
	// The channels whose messages stay stored after they were consumed.
	retained []*ledger.Channel
	// The channel of the subscriber that resumes before its saved offset.
	resumed *ledger.Channel
	// Once the senders have stopped, each returns an error until its consumers have everything.
	drained []func() error
	// These are called before each fault.
	onFault []func()
	// These are called while a restored cluster is on hold, before the channels are rolled back.
	beforeRollback []func()
	// These are called when everything is drained and the consumers have stopped.
	onDrained []func()
	replays   []replay
}

// replay reads a workload's retained messages from their start, checks them, and returns their count.
type replay struct {
	name string
	run  func(*harness.Node) (int, error)
}

func main() {
	program := flag.String("program", "", "the absolute path of kubemq")
	previous := flag.String("previous", "", "the path of the previous release, from which the nodes first upgrade")
	minutes := flag.Int("minutes", 3, "about how long to run, from 1 to 120")
	seed := flag.Uint64("seed", 1, "chooses the order of the faults and their nodes")
	memory := flag.Int64("memory", 256, "each node's memory limit in MiB")
	postgres := flag.String("postgres", "", "the absolute path at which tests/services has installed PostgreSQL")
	flag.Parse()
	if *program == "" || *minutes < 1 || *minutes > 120 || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}

	// When a connection breaks, the SDK changes its maps of transactions without a lock. With several threads, that can
	// abort the program.
	runtime.GOMAXPROCS(1)
	harness.Begin(harness.Options{Program: *program, Timeout: waitTimeout})
	harness.Note("soak --minutes %d --seed %d", *minutes, *seed)

	s := newSoak(*seed, *memory*harness.MiB, *postgres)
	if *previous == "" {
		s.start()
	} else {
		s.upgradeFrom(harness.Must(filepath.Abs(*previous)), *program)
	}

	rounds := max(2, *minutes/minutesPerRound)

	// Costs fail the run only at its end, so that it shows how they grow.
	var excess error
	for round := 1; round <= rounds; round++ {
		harness.Note("round %d of %d", round, rounds)
		// The checks get the last quarter of the round.
		s.runTraffic(s.chooseFaults(round), time.Duration(*minutes)*time.Minute/time.Duration(rounds)*3/4)
		excess = cmp.Or(s.waitForReclamation("under traffic", fixedLogBytes+recentLogBytes), excess)

		s.checkDeliveries()
		excess = cmp.Or(s.checkCosts(), excess)
	}

	s.report()
	harness.Check(excess)

	harness.Note("result: passed")
	harness.Finish(0)
}

func newSoak(seed uint64, memoryLimit int64, postgres string) *soak {
	var nodes []*harness.Node
	for _, name := range []string{"a", "b", "c"} {
		nodes = append(nodes, harness.NewNode(name, memoryLimit, currentSettings...))
	}

	s := &soak{cluster: harness.Join(nodes...), random: rand.New(rand.NewPCG(seed, 0))}
	if postgres == "" {
		harness.Note("the binding to PostgreSQL is SKIPPED; it needs `tests/services install postgres`")
	} else {
		addPostgres(s, postgres)
	}
	return s
}

// start starts the nodes that are not running, and registers workloads.
func (s *soak) start() {
	s.cluster.Start()
	for _, add := range workloads {
		add(s)
	}
}

func (s *soak) newChannel(name string, bodyBytes int) *ledger.Channel {
	channel := ledger.NewChannel(name, bodyBytes)
	s.channels = append(s.channels, channel)
	return channel
}

// runTraffic spreads the faults over the duration. A slow machine takes longer, and skips none.
func (s *soak) runTraffic(faults []fault, duration time.Duration) {
	started := time.Now()
	s.startApplications()

	for index, fault := range faults {
		s.waitForProgress()
		time.Sleep(time.Until(started.Add(duration * time.Duration(index+1) / time.Duration(len(faults)+1))))
		harness.Wait(s.cluster.Healthy)

		for _, notify := range s.onFault {
			notify()
		}
		fault(s)
	}

	s.waitForProgress()
	time.Sleep(time.Until(started.Add(duration)))
}

func (s *soak) startApplications() {
	s.senders.start(s.cluster)
	s.consumers.start(s.cluster)
}

// waitForProgress waits until every application has sent or received another message.
func (s *soak) waitForProgress() {
	consumed := s.consumers.progressed()
	harness.Wait(s.senders.progressed())
	harness.Wait(consumed)
}

// checkDeliveries ends the traffic. The consumers must get everything, and each node must serve all that is retained.
func (s *soak) checkDeliveries() {
	harness.Note("draining")
	s.senders.stop()
	for _, drained := range s.drained {
		harness.Wait(drained)
	}

	s.consumers.stop()
	for _, notify := range s.onDrained {
		notify()
	}

	checkReplays(s)
}

// checkReplays reads all retained messages from each node.
func checkReplays(s *soak) {
	for _, node := range s.cluster {
		for _, replay := range s.replays {
			harness.Wait(func() error {
				_, err := replay.run(node)
				return err
			})
		}
	}
}

func (s *soak) report() {
	for _, node := range s.cluster {
		if _, rest, found := strings.Cut(node.Log(), "panicked"); found {
			harness.Fail("node %s panicked%.300s", node.Name, rest)
		}
	}

	fmt.Printf("%-28s %10s %10s\n", "application", "messages", "reconnects")
	s.senders.report()
	s.consumers.report()
	harness.Note("a node's peak memory was %d MiB", s.cluster.Max((*harness.Node).PeakMemory)/harness.MiB)
}

// Command streams measures what packing, compacting and offloading stored events save and cost. Each figure is a ratio
// of two measurements of the same run.
package main

import (
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"kubemq-tests/soak/harness"
)

const waitTimeout = 30 * time.Minute

var (
	program   = flag.String("program", "", "the absolute path of kubemq")
	directory = flag.String("directory", "", "where to put the data (default: the temporary directory)")
	rows      = flag.String("rows", "json,scale,compaction,rate,latency", "the rows to measure; rate and latency need an idle machine")

	kafka   = flag.String("kafka", "", "json: the absolute path at which tests/services has installed Apache Kafka")
	records = flag.Int("records", 1_000_000, "json: the records sent with zstd; the unbatched senders send a fifth as many")

	millions   = flag.Float64("millions", 100, "scale: the events in millions, from 0.01; they are compared with a tenth as many")
	eventBytes = flag.Int("event-bytes", 32, "scale: the size of a body, which is random")

	keys     = flag.Int("keys", 1_000_000, "compaction: the number of keys")
	versions = flag.Int("versions", 20, "compaction: how often each key is written")

	nodes    = flag.String("nodes", "1,3", "rate, latency, bucket-rate: the sizes of the clusters")
	rounds   = flag.Int("rounds", 3, "rate, latency, bucket-rate, bucket-replay: the runs of each side")
	duration = flag.Duration("duration", 6*time.Second, "rate, latency, bucket-rate: how long a run is measured, after a warm-up")
	maxDisk  = flag.Float64("max-disk", 7, "rate: a run ends early once its nodes have written this many GB together")

	backlogMB  = flag.Int("backlog", 300, "latency: the MB of unpacked events at the start of a run")
	streamRate = flag.Int("stream-rate", 5000, "latency: the events of 1 KiB that the stream gets each second, from 100")

	seaweedFS  = flag.String("seaweedfs", "", "bucket-*: the absolute path at which tests/services has installed SeaweedFS")
	diskMiB    = flag.Int("disk", 192, "bucket-faults: the MiB of each node's disk, from 64; the stream is ten times as large")
	replayMiB  = flag.Int("replay", 512, "bucket-replay: the MiB of events, from 32")
	historyMiB = flag.Int("history", 128, "bucket-history: the MiB of the shorter history, from 16")
)

var measurements = map[string]func(){
	"json":       measureJSON,
	"scale":      measureScale,
	"compaction": measureCompaction,
	"rate":       measureRates,
	"latency":    measureLatencies,

	"bucket-faults":  measureBucketFaults,
	"bucket-replay":  measureBucketReplays,
	"bucket-rate":    measureOffloadingRate,
	"bucket-history": measureHistory,
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	chosen := strings.Split(*rows, ",")
	checkFlags(chosen)
	if slices.Contains(chosen, "bucket-faults") {
		harness.EnterMountNamespace("leave `bucket-faults` out of --rows")
	}

	harness.Begin(harness.Options{Program: *program, Directory: *directory, Timeout: waitTimeout})
	for _, name := range chosen {
		measurements[name]()
	}

	printTable()
	harness.Finish(0)
}

func checkFlags(chosen []string) {
	isPositive := min(*records/unbatchedDivisor, *eventBytes, *keys, *versions, *rounds, *backlogMB) > 0 && *maxDisk > 0
	fillsObjects := *diskMiB >= 64 && *replayMiB >= 32 && *historyMiB >= 16
	if *program == "" || !isPositive || !fillsObjects || *millions < 0.01 || *duration < time.Second || *streamRate < 100 || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	clusterSizes()

	for _, name := range chosen {
		if measurements[name] == nil {
			log.Fatalf("there is no row %q; choose from %s", name, strings.Join(slices.Sorted(maps.Keys(measurements)), ","))
		}

		if _, err := os.Stat(filepath.Join(*seaweedFS, "bin/weed")); err != nil && strings.HasPrefix(name, "bucket-") {
			log.Fatalf("%v; run `tests/services install seaweedfs`", err)
		}
	}

	if _, err := os.Stat(filepath.Join(*kafka, "lib")); err != nil && slices.Contains(chosen, "json") {
		log.Fatalf("%v; run `tests/services install kafka`, or leave `json` out of --rows", err)
	}
}

func clusterSizes() (sizes []int) {
	for word := range strings.SplitSeq(*nodes, ",") {
		size, err := strconv.Atoi(word)
		if err != nil || size < 1 || size > 5 {
			log.Fatal("--nodes takes numbers from 1 to 5, separated by commas")
		}
		sizes = append(sizes, size)
	}
	return sizes
}

func nodesText(size int) string {
	if size == 1 {
		return "1 node"
	}
	return fmt.Sprintf("%d nodes", size)
}

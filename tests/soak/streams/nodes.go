package main

import (
	"fmt"
	"sync"
	"syscall"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	memoryLimit = 4096 * harness.MiB

	packingOn  = "store.packAfter=1s"
	packingOff = "store.packAfter=off"
	// Disk space is reclaimed only after a snapshot.
	promptSnapshots = "store.snapshotIdle=2s"

	// It is longer than a node takes to start packing, or a snapshot.
	idlePeriod = 4 * time.Second
	// It is longer than a node keeps freed segments for reuse.
	settlePeriod = 22 * time.Second
)

var clusterCount int

// startCluster starts new nodes. A single one is standalone.
func startCluster(size int, settings ...string) (cluster harness.Cluster) {
	clusterCount++
	for index := range size {
		cluster = append(cluster, harness.NewNode(fmt.Sprintf("run%d-%d", clusterCount, index), memoryLimit, settings...))
	}

	if size > 1 {
		harness.Join(cluster...)
	}
	cluster.Start()
	return cluster
}

func startNode(settings ...string) *harness.Node {
	return startCluster(1, settings...)[0]
}

// discard also waits until the file system has freed the space, which would slow the next run down.
func discard(cluster harness.Cluster) {
	for _, node := range cluster {
		node.Discard()
	}
	syscall.Sync()
}

func waitUntilIdle(node *harness.Node) {
	harness.Cluster{node}.WaitUntilIdle(idlePeriod)
}

// settle waits until a node without clients has finished packing, compacting and reclaiming.
func settle(node *harness.Node) {
	harness.Wait(func() error {
		waitUntilIdle(node)
		size := node.LogBytes()
		written := writtenBytes(node)

		harness.Cluster{node}.WaitUntilIdle(settlePeriod)
		if node.LogBytes() != size || writtenBytes(node) != written {
			return fmt.Errorf("the log of %s has changed from %d to %d bytes", node.Name, size, node.LogBytes())
		}
		return nil
	})
}

// writtenBytes returns what the process has appended to its log: the clients' messages, and packs.
func writtenBytes(node *harness.Node) int64 {
	return harness.Must(node.Metric("kubemq_log_written_bytes_total"))
}

// disk is the space that a node takes.
type disk struct {
	// The log, the latest snapshot and the index on disk.
	data int64
	// It also has preallocated segments and the reserves for a full disk, which do not grow with the data.
	directory int64
}

func settledDisk(node *harness.Node) disk {
	settle(node)
	snapshot := harness.Must(node.Metric("kubemq_snapshot_bytes"))

	return disk{data: node.LogBytes() + snapshot + node.DiskBytes("index"), directory: node.DiskBytes(".")}
}

// alternate measures with two settings in turns. Every second round reverses the order, to cancel out a drift.
func alternate[Run any](on, off string, measure func(setting string) Run) (with, without []Run) {
	for round := range *rounds {
		if round%2 == 0 {
			without = append(without, measure(off))
		}
		with = append(with, measure(on))
		if round%2 == 1 {
			without = append(without, measure(off))
		}
	}
	return with, without
}

// restart stops all nodes, and starts them with other settings.
func restart(cluster harness.Cluster, settings ...string) {
	var stops sync.WaitGroup
	for _, node := range cluster {
		node.Configure(settings...)
		stops.Go(node.Stop)
	}

	stops.Wait()
	cluster.Start()
}

package harness

import (
	"errors"
	"slices"
	"strings"
	"time"
)

// Cluster is a list of nodes.
type Cluster []*Node

// Join makes the nodes each other's peers from their next start.
func Join(members ...*Node) Cluster {
	for _, node := range members {
		node.Peers = members
	}
	return members
}

func (c Cluster) peerList() string {
	var peers []string
	for _, node := range c {
		peers = append(peers, node.Name+"="+Address(node.peerPort))
	}
	return strings.Join(peers, ",")
}

// Start starts the nodes that are not running, and waits until the cluster is healthy.
func (c Cluster) Start() {
	for _, node := range c {
		if !node.IsRunning() {
			node.Start()
		}
	}

	Wait(c.Healthy)
}

// Healthy returns an error unless all nodes are ready and see each other as healthy voters.
func (c Cluster) Healthy() error {
	for _, node := range c {
		if err := node.Ready(); err != nil {
			return err
		}
	}

	if err := c.Expect("kubemq_cluster_voters", int64(len(c))); err != nil {
		return err
	}
	return c.Expect("kubemq_cluster_tolerated_failures", int64(len(c)-1)/2)
}

// Expect returns an error unless the metric has this value on every node.
func (c Cluster) Expect(metric string, expected int64) error {
	for _, node := range c {
		if err := node.Expect(metric, expected); err != nil {
			return err
		}
	}
	return nil
}

// Leader waits until one of these nodes leads, and returns it.
func (c Cluster) Leader() (leader *Node) {
	Wait(func() error {
		for _, leader = range c {
			if leader.Expect("kubemq_raft_leader", 1) == nil {
				return nil
			}
		}
		return errors.New("no node leads")
	})
	return leader
}

// Without returns the other nodes.
func (c Cluster) Without(excluded *Node) (others Cluster) {
	for _, node := range c {
		if node != excluded {
			others = append(others, node)
		}
	}
	return others
}

// Sum adds up a figure of the nodes.
func (c Cluster) Sum(figure func(*Node) int64) (sum int64) {
	for _, node := range c {
		sum += figure(node)
	}
	return sum
}

// Max returns the highest figure among the nodes.
func (c Cluster) Max(figure func(*Node) int64) (highest int64) {
	for _, node := range c {
		highest = max(highest, figure(node))
	}
	return highest
}

// WaitUntilIdle waits for a period in which the nodes hardly read, write or compute.
func (c Cluster) WaitUntilIdle(period time.Duration) {
	const maxPercentOfCore = 10
	fileBytes := func(node *Node) int64 { return node.BytesRead() + node.BytesWritten() }

	maxTicks := int64(maxPercentOfCore*period.Seconds()) * int64(len(c))

	since := time.Now()
	bytes := c.Sum(fileBytes)
	ticks := c.Sum((*Node).cpuTicks)

	Wait(func() error {
		if c.Sum(fileBytes) > bytes+MiB || c.Sum((*Node).cpuTicks) > ticks+maxTicks {
			since = time.Now()
			bytes = c.Sum(fileBytes)
			ticks = c.Sum((*Node).cpuTicks)
		}

		if time.Since(since) < period || slices.ContainsFunc(c, (*Node).waitsForDisk) {
			return errors.New("nodes without clients are still busy")
		}
		return nil
	})
}

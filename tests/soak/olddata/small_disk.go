package main

import (
	"fmt"
	"syscall"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	// A node with the default settings rejects sends below three free segments of 64 MiB. A spare file is the fourth.
	shortFreeBytes = 176 * harness.MiB
	resizeInterval = 200 * time.Millisecond
	// Of the machine's memory.
	maxDiskSize = "size=75%"
)

// smallDisk is the path of a tmpfs, which can change its size under a running node.
type smallDisk string

func mountSmallDisk(path string) smallDisk {
	harness.MountTmpfs(path, maxDiskSize)
	return smallDisk(path)
}

// whileShort keeps the disk nearly full while the function runs, however much the node frees.
func (d smallDisk) whileShort(run func()) {
	done := make(chan struct{})
	go func() {
		run()
		close(done)
	}()

	for {
		harness.Wait(d.shrink)

		select {
		case <-time.After(resizeInterval):
		case <-done:
			harness.Check(d.resize(maxDiskSize))
			return
		}
	}
}

// shrink fails if the node takes more than the free space between its two steps.
func (d smallDisk) shrink() error {
	var usage syscall.Statfs_t
	harness.Check(syscall.Statfs(string(d), &usage))

	used := int64(usage.Blocks-usage.Bfree) * usage.Bsize
	return d.resize(fmt.Sprintf("size=%d", used+shortFreeBytes))
}

func (d smallDisk) resize(option string) error {
	return syscall.Mount("none", string(d), "tmpfs", syscall.MS_REMOUNT, option)
}

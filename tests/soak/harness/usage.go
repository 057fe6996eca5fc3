package harness

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// counter returns a figure of /proc/PID/FILE in bytes.
func counter(pid int, file, key string) (int64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return 0, err
	}

	for line := range strings.Lines(string(text)) {
		if rest, found := strings.CutPrefix(line, key+":"); found {
			digits, inKiB := strings.CutSuffix(strings.TrimSpace(rest), " kB")
			value, err := strconv.ParseInt(digits, 10, 64)
			if inKiB {
				value *= KiB
			}
			return value, err
		}
	}
	return 0, fmt.Errorf("/proc/%d/%s has no %s", pid, file, key)
}

func (n *Node) counter(file, key string) int64 {
	value, err := counter(n.process.Load().Pid, file, key)
	if err != nil {
		Fail("node %s has ended, or was killed at its memory limit: %v", n.Name, err)
	}
	return value
}

// BytesRead returns what the process has read from files, including the page cache.
func (n *Node) BytesRead() int64 {
	return n.counter("io", "rchar")
}

// BytesWritten returns what the process has written to files.
func (n *Node) BytesWritten() int64 {
	return n.counter("io", "wchar")
}

// BytesReadFromDevice returns what the kernel has read for the process, including read-ahead.
func (n *Node) BytesReadFromDevice() int64 {
	return n.counter("io", "read_bytes")
}

// DropPageCache makes the next reads of the node's files go to the device.
func (n *Node) DropPageCache() {
	filepath.WalkDir(n.Data, func(path string, _ fs.DirEntry, _ error) error {
		// The node deletes files meanwhile.
		if file, err := os.Open(path); err == nil {
			defer file.Close()
			Check(unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
		}
		return nil
	})
}

// Memory returns the process's anonymous resident memory.
func (n *Node) Memory() int64 {
	return n.counter("status", "RssAnon")
}

// PeakMemory returns the highest sample of Memory over all of the node's processes.
func (n *Node) PeakMemory() int64 {
	return n.peakMemory.Load()
}

// TrackMemory returns a function that says how far Memory has risen at most since this call. The kernel keeps that
// peak, so a short one is not missed.
func (n *Node) TrackMemory() func() int64 {
	const resetPeak = "5"
	Check(os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", n.process.Load().Pid), []byte(resetPeak), 0))
	before := n.Memory()

	return func() int64 {
		mapped := n.counter("status", "RssFile") + n.counter("status", "RssShmem")
		return max(0, n.counter("status", "VmHWM")-mapped-before)
	}
}

// DiskBytes returns the space that a folder of the data directory takes.
func (n *Node) DiskBytes(folder string) int64 {
	return diskBytes(filepath.Join(n.Data, folder))
}

func diskBytes(path string) int64 {
	var total int64
	filepath.Walk(path, func(_ string, info fs.FileInfo, err error) error {
		// The node deletes files meanwhile.
		if err == nil {
			total += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	return total
}

// LogBytes returns the size of the log, including body files.
func (n *Node) LogBytes() int64 {
	return Must(n.Metric("kubemq_store_bytes"))
}

// CPUTime returns the process's CPU time, more exactly than /proc does.
func (n *Node) CPUTime() time.Duration {
	// As clock_getcpuclockid(3) computes it.
	clock := ^int32(n.process.Load().Pid)<<3 | 2

	var used unix.Timespec
	Check(unix.ClockGettime(clock, &used))
	return time.Duration(used.Nano())
}

// cpuTicks returns the process's CPU time in hundredths of a second.
func (n *Node) cpuTicks() int64 {
	text := string(Must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.process.Load().Pid))))
	fields := strings.Fields(text[strings.LastIndex(text, ")")+1:])

	user := Must(strconv.ParseInt(fields[11], 10, 64))
	system := Must(strconv.ParseInt(fields[12], 10, 64))
	return user + system
}

// waitsForDisk reports whether a thread is in an uninterruptible sleep, as during a flush.
func (n *Node) waitsForDisk() bool {
	for _, path := range Must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", n.process.Load().Pid))) {
		// Threads end meanwhile.
		if text, _ := os.ReadFile(path); strings.Contains(string(text), ") D ") {
			return true
		}
	}
	return false
}

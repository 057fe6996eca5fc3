package harness

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
	"unicode"
)

// Host is the only address that nodes listen on.
const Host = "127.0.0.1"

const memoryCheckInterval = 50 * time.Millisecond

// Node is a broker that keeps its ports and its directory across restarts.
type Node struct {
	Name        string
	Data        string
	GRPCPort    int
	KafkaPort   int
	HTTPPort    int
	MemoryLimit int64
	// Peers lists all nodes of its cluster, or none.
	Peers Cluster
	// Bindings is the path of its bindings file, if it has one.
	Bindings string
	// Program is the absolute path of the kubemq that it runs from its next start, and that its commands use.
	Program string
	// Request needs these to call a node that has a certificate, and one that has authentication.
	TLS        *tls.Config
	AdminToken string

	peerPort       int
	settings       []string
	mayExceedLimit atomic.Bool
	peakMemory     atomic.Int64
	process        atomic.Pointer[process]
}

type process struct {
	*os.Process
	exitExpected atomic.Bool
	exited       chan struct{}
}

// NewNode prepares a node. Each setting is key=VALUE, or NAME=VALUE in capitals for an environment variable.
func NewNode(name string, memoryLimit int64, settings ...string) *Node {
	node := &Node{
		Name:        name,
		Data:        filepath.Join(Directory, name),
		GRPCPort:    ReservePort(),
		KafkaPort:   ReservePort(),
		HTTPPort:    ReservePort(),
		peerPort:    ReservePort(),
		settings:    settings,
		Program:     options.Program,
		MemoryLimit: memoryLimit,
	}

	lock.Lock()
	defer lock.Unlock()
	nodes = append(nodes, node)
	return node
}

// Configure replaces the settings, from the next start.
func (n *Node) Configure(settings ...string) {
	n.settings = settings
}

// ReservePort binds a socket that never listens. A node can bind the port too, but the kernel assigns it to no other
// process, even between restarts.
func ReservePort() int {
	socket := Must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))
	Check(syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	Check(syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	return Must(syscall.Getsockname(socket)).(*syscall.SockaddrInet4).Port
}

// Address returns HOST:PORT for a port of a node.
func Address(port int) string {
	return Host + ":" + strconv.Itoa(port)
}

func (n *Node) arguments() []string {
	arguments := []string{
		"server", "--name", n.Name, "--data", n.Data,
		"--grpc-port", strconv.Itoa(n.GRPCPort), "--http-port", strconv.Itoa(n.HTTPPort),
	}
	settings := []string{
		"grpc.bindAddress=" + Host, "api.bindAddress=" + Host, "rest.enable=false",
		"kafka.enable=true", "kafka.port=" + strconv.Itoa(n.KafkaPort),
		// A scrub would count as bytes read.
		"limits.scrub=0",
	}

	if len(n.Peers) > 0 {
		arguments = append(arguments, "--peers", n.Peers.peerList())
		settings = append(settings, "cluster.bindAddress="+Host)
	}

	if n.Bindings != "" {
		arguments = append(arguments, "--bindings", n.Bindings)
	}

	for _, setting := range append(settings, n.settings...) {
		if !isVariable(setting) {
			arguments = append(arguments, "--set", setting)
		}
	}
	return arguments
}

func isVariable(setting string) bool {
	return unicode.IsUpper(rune(setting[0]))
}

// Start starts the process, without waiting until it is ready. The run fails if it exits by itself.
func (n *Node) Start() {
	log := Must(os.OpenFile(n.Data+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	defer log.Close()

	command := n.NewCommand(context.Background(), n.arguments())
	command.Stdout = log
	command.Stderr = log

	lock.Lock()
	err := command.Start()
	running := &process{Process: command.Process, exited: make(chan struct{})}
	if err == nil {
		n.process.Store(running)
	}
	lock.Unlock()
	Check(err)

	go n.enforceMemoryLimit(running)
	go func() {
		command.Wait()
		close(running.exited)
		if !running.exitExpected.Load() {
			Fail("node %s ended by itself: %v", n.Name, command.ProcessState)
		}
	}()
}

// enforceMemoryLimit does what a container's limit would, but needs no privileges.
func (n *Node) enforceMemoryLimit(running *process) {
	for !running.exitExpected.Load() {
		used, err := counter(running.Pid, "status", "RssAnon")
		if err == nil {
			n.peakMemory.Store(max(n.peakMemory.Load(), used))
		}

		if used > n.MemoryLimit {
			if !n.mayExceedLimit.Load() {
				Fail("node %s exceeded its memory limit of %d MiB", n.Name, n.MemoryLimit/MiB)
			}
			n.Kill()
		}

		time.Sleep(memoryCheckInterval)
	}
}

// ExceedsMemoryLimit reports whether the node was killed at its limit while the function ran. At any other time, that
// fails the run.
func (n *Node) ExceedsMemoryLimit(run func()) bool {
	n.mayExceedLimit.Store(true)
	run()
	n.mayExceedLimit.Store(false)

	if n.IsRunning() {
		return false
	}

	// Wait until the process has exited.
	n.Kill()
	return true
}

// IsRunning reports whether the node was started, and has not been stopped or killed since.
func (n *Node) IsRunning() bool {
	running := n.process.Load()
	return running != nil && !running.exitExpected.Load()
}

// Signal sends a signal if the node has a process.
func (n *Node) Signal(signal syscall.Signal) {
	if running := n.process.Load(); running != nil {
		running.Signal(signal)
	}
}

// Kill ends the process at once.
func (n *Node) Kill() {
	if err := n.end(syscall.SIGKILL); err != nil {
		// Fail calls this function, so it must not call Fail.
		Note("%v", err)
	}
}

// Stop shuts the node down cleanly.
func (n *Node) Stop() {
	Check(n.end(syscall.SIGTERM))
}

func (n *Node) end(signal syscall.Signal) error {
	running := n.process.Load()
	if running == nil {
		return nil
	}

	running.exitExpected.Store(true)
	running.Signal(signal)

	select {
	case <-running.exited:
		return nil
	case <-time.After(options.Timeout):
		return fmt.Errorf("node %s did not exit within %v of signal %d", n.Name, options.Timeout, signal)
	}
}

// Discard kills the node and deletes its data, with any file system that is mounted there.
func (n *Node) Discard() {
	n.Kill()
	syscall.Unmount(n.Data, syscall.MNT_DETACH)
	os.RemoveAll(n.Data)
}

// Log returns what all of the node's processes have printed.
func (n *Node) Log() string {
	text, _ := os.ReadFile(n.Data + ".log")
	return string(text)
}

// Package harness runs kubemq processes on loopback, and reads what they use from /proc.
//
// Its functions end the program through Fail, unless a caller has a use for the error.
package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	KiB = 1 << 10
	MiB = 1 << 20

	pollInterval          = 200 * time.Millisecond
	noteInterval          = 20 * time.Second
	commandSampleInterval = 10 * time.Millisecond
)

// Options apply to the whole run.
type Options struct {
	// Program is the absolute path of the kubemq that new nodes run.
	Program string
	// Directory gets a new subdirectory for the data and the logs. If it is empty, the system's temporary one does.
	Directory string
	// Timeout bounds each wait and each command.
	Timeout time.Duration
}

var (
	options Options
	started = time.Now()
	// Directory holds the run's files.
	Directory string

	// The lock is held for good once the run ends, so that no process starts after that.
	lock  sync.Mutex
	nodes []*Node
	// These stop the processes that are not nodes.
	cleanups []func()
)

// Begin starts the run, which must end with Finish or Fail.
func Begin(given Options) {
	options = given
	Directory = Must(os.MkdirTemp(options.Directory, "kubemq-soak-"))

	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	go func() {
		<-signals
		Finish(130)
	}()
}

func atExit(cleanup func()) {
	lock.Lock()
	defer lock.Unlock()
	cleanups = append(cleanups, cleanup)
}

func cleanUp() {
	for _, cleanup := range cleanups {
		cleanup()
	}
}

// Finish kills the nodes, deletes the run's files and exits.
func Finish(code int) {
	lock.Lock()
	for _, node := range nodes {
		node.Discard()
	}

	cleanUp()
	os.RemoveAll(Directory)
	os.Exit(code)
}

// Fail kills the nodes and exits. It keeps their files, and prints the end of each log.
func Fail(format string, values ...any) {
	lock.Lock()
	for _, node := range nodes {
		node.Signal(syscall.SIGSTOP)
	}

	for _, node := range nodes {
		node.Kill()
		lines := strings.Split(node.Log(), "\n")
		fmt.Fprintf(os.Stderr, "--- log of %s\n%s", node.Name, strings.Join(lines[max(0, len(lines)-16):], "\n"))
	}

	// The stacks show in which call of its library an application is stuck.
	stacks := make([]byte, 4*MiB)
	os.WriteFile(filepath.Join(Directory, "stacks.txt"), stacks[:runtime.Stack(stacks, true)], 0o600)

	cleanUp()
	Note("the logs and data directories are in %s", Directory)
	Note("result: FAILED: "+format, values...)
	os.Exit(1)
}

// Check fails the run on an error.
func Check(err error) {
	if err != nil {
		Fail("%v", err)
	}
}

// Must fails the run on an error, and otherwise returns the value.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Note prints a line of progress.
func Note(format string, values ...any) {
	fmt.Fprintf(os.Stderr, "%6.1f s  %s\n", time.Since(started).Seconds(), fmt.Sprintf(format, values...))
}

// Poll calls the condition until it returns nil, and returns its last error after the timeout.
func Poll(timeout time.Duration, condition func() error) error {
	deadline := time.Now().Add(timeout)
	noted := time.Now()

	for {
		err := condition()
		if err == nil || time.Now().After(deadline) {
			return err
		}

		if time.Since(noted) > noteInterval {
			Note("still waiting: %v", err)
			noted = time.Now()
		}
		time.Sleep(pollInterval)
	}
}

// Wait is like Poll, and fails the run after its timeout.
func Wait(condition func() error) {
	if err := Poll(options.Timeout, condition); err != nil {
		Fail("after %v, %v", options.Timeout, err)
	}
}

// Context returns a context that ends after the run's timeout.
func Context() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), options.Timeout)
}

// runCommand runs kubemq to its end, and returns its peak resident memory.
func (n *Node) runCommand(arguments ...string) (int64, error) {
	ctx, cancel := Context()
	defer cancel()

	var output strings.Builder
	command := n.NewCommand(ctx, arguments)
	command.Stdout = &output
	command.Stderr = &output
	Check(command.Start())

	exited := make(chan error)
	go func() { exited <- command.Wait() }()

	// The peak in the exit status would include this program's own.
	var peak int64
	for {
		select {
		case <-time.After(commandSampleInterval):
			used, _ := counter(command.Process.Pid, "status", "VmHWM")
			peak = max(peak, used)
		case err := <-exited:
			if err != nil {
				return 0, fmt.Errorf("kubemq %s: %w: %s", strings.Join(arguments, " "), err, &output)
			}
			return peak, nil
		}
	}
}

// NewCommand prepares a run of the node's program.
func (n *Node) NewCommand(ctx context.Context, arguments []string) *exec.Cmd {
	command := exec.CommandContext(ctx, n.Program, arguments...)
	command.Dir = Directory
	// The user's variables and contexts would configure the broker, or direct a command to another one.
	command.Env = []string{"HOME=" + Directory}
	for _, setting := range n.settings {
		if isVariable(setting) {
			command.Env = append(command.Env, setting)
		}
	}

	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	return command
}

package harness

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// Redis is a server that writes nothing to the disk, and ends with the run.
type Redis struct {
	URL string

	installation string
}

// StartRedis starts the server that tests/services has unpacked in this directory, and waits until it responds.
func StartRedis(installation string) *Redis {
	port := ReservePort()
	r := &Redis{URL: "redis://" + Address(port), installation: installation}

	server := r.command(context.Background(), "redis-server", "--bind", Host, "--port", strconv.Itoa(port), "--save", "")
	Check(server.Start())
	atExit(func() {
		server.Process.Kill()
		server.Wait()
	})

	Wait(func() error {
		_, err := r.Query("PING")
		return err
	})
	return r
}

// Query runs a command, and returns a line for each value of its result.
func (r *Redis) Query(words ...string) (string, error) {
	ctx, cancel := Context()
	defer cancel()

	output, err := r.command(ctx, "redis-cli", append([]string{"-u", r.URL, "-e", "--raw"}, words...)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("redis-cli: %w: %s", err, output)
	}
	return string(output), nil
}

func (r *Redis) command(ctx context.Context, program string, arguments ...string) *exec.Cmd {
	libraries := Must(filepath.Glob(filepath.Join(r.installation, "usr/lib/*-linux-gnu")))

	command := exec.CommandContext(ctx, filepath.Join(r.installation, "usr/bin", program), arguments...)
	command.Dir = Directory
	command.Env = []string{"LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	return command
}

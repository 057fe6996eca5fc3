package shop

import (
	"encoding/json"
	"fmt"
	"log"
	"net/netip"
	"os"
	"os/exec"
	"testing"
)

// broker is the gRPC address of the broker that this package's tests share.
var broker netip.AddrPort

func TestMain(m *testing.M) {
	stop, err := startBroker()
	if err != nil {
		log.Fatalln("the broker did not start:", err)
	}

	m.Run()

	if err := stop(); err != nil {
		log.Fatalln("the broker failed:", err)
	}
}

func startBroker() (stop func() error, err error) {
	command := exec.Command("kubemq", "server", "--temporary", "--stop-on-stdin-close", "--log-format", "json",
		"--grpc-port", "0", "--rest-port", "0", "--http-port", "0")
	command.Stderr = os.Stderr

	// This pipe also closes if a test panics or times out, so the broker never outlives the tests.
	stdin, err := command.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}

	var ready struct {
		GRPC netip.AddrPort `json:"grpc"`
	}
	if err := json.NewDecoder(stdout).Decode(&ready); err != nil {
		return nil, fmt.Errorf("no ready line: %w", err)
	}
	broker = ready.GRPC

	return func() error {
		stdin.Close()
		return command.Wait()
	}, nil
}

// Package cluster chooses nodes in turn, and tells a program when to stop.
package cluster

import (
	"cmp"
	"context"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	CallTimeout      = 5 * time.Second
	RetryBackoff     = time.Second
	defaultAddresses = "localhost:50000,localhost:50001,localhost:50002"
)

var connections int

// NextNode returns the host and port of the next node.
func NextNode() (string, int) {
	addresses := strings.Split(cmp.Or(os.Getenv("KUBEMQ_ADDRESSES"), defaultAddresses), ",")
	address := addresses[connections%len(addresses)]
	connections++

	colon := strings.LastIndex(address, ":")
	port, err := strconv.Atoi(address[colon+1:])
	if colon < 0 || err != nil {
		log.Fatalf("KUBEMQ_ADDRESSES contains %q; write HOST:PORT", address)
	}

	log.Println("connecting to", address)
	return address[:colon], port
}

// RunUntilStopped calls session again and again, until SIGINT or SIGTERM cancels its argument.
func RunUntilStopped(session func(stop context.Context) error) {
	stop, release := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer release()

	for stop.Err() == nil {
		if err := session(stop); err != nil {
			log.Println("session failed:", err)
			time.Sleep(RetryBackoff)
		}
	}
}

// Package settings has what the runners share.
package settings

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
)

var (
	Brokers  = strings.Split(os.Args[1], ",")
	Topic    = os.Args[2]
	User     = os.Getenv("KAFKA_USER")
	Password = os.Getenv("KAFKA_PASSWORD")

	ReadsCommitted = os.Getenv("KAFKA_ISOLATION") == "read_committed"
)

// RecordsToPrint returns 0 unless the runner is only to print records.
func RecordsToPrint() int {
	return Must(strconv.Atoi(cmp.Or(os.Getenv("KAFKA_PRINT"), "0")))
}

// TLS returns nil for a connection without TLS.
func TLS() *tls.Config {
	file := os.Getenv("KAFKA_CA")
	if file == "" {
		return nil
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(Must(os.ReadFile(file)))
	return &tls.Config{RootCAs: roots}
}

// Check ends the program if there is an error.
func Check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

// Must returns the value unless there is an error.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Values returns distinct values that compress well.
func Values(name any, count int) (values []string) {
	for number := range count {
		values = append(values, strings.Repeat(fmt.Sprint(name, " ", number, " "), 20))
	}
	return values
}

// Expect ends the program unless both lists have the same values, in any order.
func Expect(received, expected []string) {
	if !slices.Equal(slices.Sorted(slices.Values(received)), slices.Sorted(slices.Values(expected))) {
		log.Panicf("received %d values that differ from the %d expected ones", len(received), len(expected))
	}
}

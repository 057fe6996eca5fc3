package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const (
	orderBytes        = 200
	ordersPerSecond   = 10
	tablePollInterval = time.Second

	createArrivals = "CREATE TABLE arrivals (arrival bigserial, sequence bigint, body bytea)"
	takeArrivals   = `WITH taken AS (DELETE FROM arrivals RETURNING *)
		SELECT sequence, encode(body, 'hex') FROM taken ORDER BY arrival`

	bindingsFile = `bindings:
  - name: orders
    source: {kind: kubemq.queue, properties: {channel: orders}}
    target:
      kind: stores.postgres
      properties:
        connection: %q
        statement: "INSERT INTO arrivals (sequence, body) VALUES (:sequence, :body)"
`
)

// addPostgres adds a queue that a binding writes to a table in strict order. The nodes must not have started yet.
func addPostgres(s *soak, installation string) {
	database := harness.StartPostgres(installation)
	harness.Must(database.Query(createArrivals))

	file := filepath.Join(harness.Directory, "bindings.yaml")
	harness.Check(os.WriteFile(file, fmt.Appendf(nil, bindingsFile, database.URL), 0o600))
	for _, node := range s.cluster {
		node.Bindings = file
	}

	queue := s.newChannel("orders", orderBytes)
	// Like a group, a binding may repeat messages after a fault, and may never skip one.
	reader := queue.NewGroup()
	s.drained = append(s.drained, reader.Drained)
	s.beforeRollback = append(s.beforeRollback, func() { checkArrivals(database, reader) })

	s.senders.add("sender to "+queue.Name, func(c session) error { return sendToQueue(c, queue, ordersPerSecond) })
	s.consumers.add("binding to PostgreSQL", func(c session) error {
		for c.sleep(tablePollInterval) {
			c.messages.Add(checkArrivals(database, reader))
		}
		return nil
	})
}

// checkArrivals moves the table's rows to the ledger, and returns their count.
func checkArrivals(database *harness.Postgres, reader *ledger.Reader) (count int64) {
	for row := range strings.Lines(harness.Must(database.Query(takeArrivals))) {
		var sequence uint64
		var body []byte
		harness.Must(fmt.Sscanf(row, "%d|%x", &sequence, &body))

		harness.Check(reader.Receive(sequence, body))
		count++
	}
	return count
}

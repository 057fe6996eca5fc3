// Command olddata measures what stored messages cost in memory, disk and bytes read. The manual's page on performance
// describes the method.
package main

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"kubemq-tests/soak/harness"
)

const waitTimeout = 30 * time.Minute

var (
	program   = flag.String("program", "", "the absolute path of kubemq")
	directory = flag.String("directory", "", "where to put the data (default: the temporary directory)")
	millions  = flag.Float64("millions", 2, "the number of messages in millions, from 0.1 to 100")
	deadShare = flag.Float64("dead", 0.4, "the share of the log that is deleted for the state \"reclaimed\", from 0.1 to 0.9")

	kinds  = newSelection("kinds", "events", "queues")
	states = newSelection("states", "original", "reclaimed", "resynced", "restored")
	rows   = newSelection("rows", "start", "replay", "fetch", "backup", "resync", "delete")
)

// selection is a flag whose value is a subset of some names, by default all.
type selection struct {
	known  []string
	chosen []string
}

func newSelection(name string, known ...string) *selection {
	s := &selection{known: known, chosen: known}
	flag.Var(s, name, "a comma-separated `list` of the "+name+" to measure")
	return s
}

func (s *selection) String() string       { return strings.Join(s.chosen, ",") }
func (s *selection) has(name string) bool { return slices.Contains(s.chosen, name) }

func (s *selection) Set(list string) error {
	s.chosen = strings.Split(list, ",")
	for _, name := range s.chosen {
		if !slices.Contains(s.known, name) {
			return fmt.Errorf("choose from %s", strings.Join(s.known, ", "))
		}
	}
	return nil
}

func main() {
	flag.Parse()
	if *program == "" || *millions < 0.1 || *millions > 100 || *deadShare < 0.1 || *deadShare > 0.9 || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}

	if states.has("reclaimed") {
		harness.EnterMountNamespace("leave `reclaimed` out of --states")
	}
	harness.Begin(harness.Options{Program: *program, Directory: *directory, Timeout: waitTimeout})

	for _, name := range kinds.chosen {
		// The figures are counts of one process, so the stores can be measured side by side.
		b := &benchmark{kind: kindsByName[name], table: newTable(name)}
		if states.has("reclaimed") {
			b.tasks.Go(b.measureReclaimed)
		}
		if states.has("original") || states.has("resynced") || states.has("restored") {
			b.tasks.Go(b.measureOriginal)
		}

		b.tasks.Wait()
		b.table.print()
	}
	harness.Finish(0)
}

// benchmark measures all states of one kind of channel.
type benchmark struct {
	kind  kind
	table *table
	tasks sync.WaitGroup
}

// Command features times every feature through each interface that users call.
package main

import (
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"kubemq-tests/soak/harness"
)

const (
	waitTimeout = 2 * time.Minute
	// How many times larger the large input is than the small one.
	growthFactor = 100
)

var (
	program   = flag.String("program", "", "the absolute path of kubemq")
	directory = flag.String("directory", "", "where to put the data (default: the temporary directory)")
	services  = flag.String("services", "", "the absolute path at which tests/services installs servers")
	patterns  = flag.String("rows", "*", "the rows to measure, separated by commas; * matches any text")
	nodes     = flag.String("nodes", "1,3", "the clusters: 1 is a plain node, and 3 are three nodes with TLS and users")
	scale     = flag.Int("scale", 1, "multiplies the number of messages")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if *program == "" || *scale < 1 || !slices.Contains([]string{"1", "3", "1,3"}, *nodes) || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	chosen := chosenRows()

	harness.Begin(harness.Options{Program: *program, Directory: *directory, Timeout: waitTimeout})
	sizes := strings.Split(*nodes, ",")
	printHeader(sizes)

	for _, r := range chosen {
		line := fmt.Sprintf("| `%s` | %d |", r.name, r.messages**scale)
		for _, size := range sizes {
			line += measureRow(r, size == "3")
		}
		fmt.Println(line)
	}
	harness.Finish(0)
}

func chosenRows() (chosen []row) {
	for pattern := range strings.SplitSeq(*patterns, ",") {
		before := len(chosen)
		for _, r := range rows {
			if isMatch, _ := path.Match(pattern, r.name); isMatch {
				chosen = append(chosen, r)
			}
		}

		if len(chosen) == before {
			log.Fatalf("no row matches %q; tests/soak/features/rows.go lists them", pattern)
		}
	}
	return chosen
}

func printHeader(sizes []string) {
	titles := map[string]string{"1": "One node", "3": "Three nodes"}
	header := "| Row | Messages |"
	for _, size := range sizes {
		header += " " + titles[size] + ", per second | Broker's µs | Command's µs | Growth |"
	}

	fmt.Println(header + "\n|---|--:|" + strings.Repeat("--:|", 4*len(sizes)))
}

// measureRow returns the cells of a row for one cluster. It starts a new one, so that no row pays for the background
// work of another.
func measureRow(r row, isSecured bool) string {
	c := startCluster(isSecured)
	defer c.discard()

	messages := r.messages * *scale
	// The first login hashes a password, and the first message allocates buffers.
	runTrial(c, r, "warm-up", messages/growthFactor)
	small := runTrial(c, r, "small", messages/growthFactor)
	large := runTrial(c, r, "large", messages)

	growth := float64(large.broker+large.command) / float64(small.broker+small.command) / growthFactor
	rate := float64(messages) / large.elapsed.Seconds()
	return fmt.Sprintf(" %.0f | %s | %s | %.2f |",
		math.Round(rate/10)*10, microseconds(large.broker, messages), microseconds(large.command, messages), growth)
}

func microseconds(used time.Duration, messages int) string {
	if used == 0 {
		return ""
	}
	return fmt.Sprintf("%.1f", used.Seconds()*1e6/float64(messages))
}

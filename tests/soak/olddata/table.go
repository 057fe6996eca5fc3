package main

import (
	"fmt"
	"strings"
	"sync"

	"kubemq-tests/soak/harness"
)

const megabyte = 1e6

type row struct {
	name string
	// The highest value that meets the goal, or zero if there is none.
	goal float64
	// The goal applies to the ratio to the original directory.
	isRelative bool
}

var (
	logSize       = row{name: "Log, MB"}
	startMemory   = row{name: "Memory after a start, MB", goal: 1.2, isRelative: true}
	startReads    = row{name: "Read by a start, MB", goal: 2, isRelative: true}
	replayMemory  = row{name: "Memory of a replay ÷ delivered", goal: 3}
	replayReads   = row{name: "Read by a replay, bytes per message", goal: 8192}
	adjacentReads = row{name: "Read by a replay of adjacent messages ÷ delivered", goal: 2}
	fetchMemory   = row{name: "Memory of a Kafka fetch ÷ response", goal: 3}
	backupReads   = row{name: "Read by a backup ÷ log", goal: 2}
	resyncReads   = row{name: "Read by a resync ÷ log", goal: 2}
	fillMemory    = row{name: "Peak memory of the node while it is filled, MB"}
	restoreMemory = row{name: "Peak memory of `backup restore`, MB"}
	shortLog      = row{name: "Log ÷ live bytes, when space is short", goal: 1.4}
	shortDisk     = row{name: "Whole directory ÷ live bytes, when space is short"}
	deleteSeconds = row{name: "Seconds until a deleted channel's space is back", goal: 60}

	rowOrder = []row{
		logSize, startMemory, startReads, replayMemory, replayReads, adjacentReads, fetchMemory, backupReads, resyncReads,
		fillMemory, restoreMemory, shortLog, shortDisk, deleteSeconds,
	}
)

type figure struct {
	value float64
	// Why the measurement was given up, if it was.
	failure string
}

type table struct {
	kind string
	lock sync.Mutex
	// By row and state.
	figures map[row]map[string]figure
}

func newTable(kind string) *table {
	return &table{kind: kind, figures: map[row]map[string]figure{}}
}

// record also prints the figure, so that a run that is cut short has some results.
func (t *table) record(row row, state string, measured figure) {
	if !states.has(state) {
		return
	}

	t.lock.Lock()
	defer t.lock.Unlock()
	if t.figures[row] == nil {
		t.figures[row] = map[string]figure{}
	}

	t.figures[row][state] = measured
	harness.Note("%s, %s: %s: %s", t.kind, state, row.name, t.cell(row, state))
}

func (t *table) cell(row row, state string) string {
	measured, found := t.figures[row][state]
	if !found {
		return ""
	}
	if measured.failure != "" {
		return "**" + measured.failure + "**"
	}

	value := measured.value
	text := fmt.Sprintf("%.2f", value)
	if value >= 10 {
		text = fmt.Sprintf("%.0f", value)
	}

	if row.isRelative {
		original, found := t.figures[row]["original"]
		if !found || state == "original" {
			return text
		}
		value /= original.value
		text += fmt.Sprintf(" (%.2f ×)", value)
	}

	if row.goal > 0 && value > row.goal {
		return "**" + text + "**"
	}
	return text
}

func (r row) goalText() string {
	switch {
	case r.goal == 0:
		return ""
	case r.isRelative:
		return fmt.Sprintf("%g × the original", r.goal)
	default:
		return fmt.Sprint(r.goal)
	}
}

func (t *table) print() {
	fmt.Printf("\n| %s, %g million | goal, at most | %s |\n", t.kind, *millions, strings.Join(states.chosen, " | "))
	fmt.Printf("|---|--:|%s\n", strings.Repeat("--:|", len(states.chosen)))

	for _, row := range rowOrder {
		if t.figures[row] == nil {
			continue
		}

		cells := []string{row.name, row.goalText()}
		for _, state := range states.chosen {
			cells = append(cells, t.cell(row, state))
		}
		fmt.Printf("| %s |\n", strings.Join(cells, " | "))
	}
}

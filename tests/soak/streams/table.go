package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"kubemq-tests/soak/harness"
)

const megabyte = 1e6

// figure is a line of the table. Without a goal, it only explains another line.
type figure struct {
	name    string
	value   float64
	divisor float64
	unit    string
	atMost  float64
	atLeast float64
	remark  string
}

var figures []figure

// record also prints the figure, so that a run that is cut short has some results.
func record(f figure) {
	figures = append(figures, f)
	harness.Note("%s", f)
}

func (f figure) String() string {
	ratio := f.value / f.divisor
	goal := ""
	isMet := true

	switch {
	case f.atMost > 0:
		goal = fmt.Sprintf("at most %g", f.atMost)
		isMet = ratio <= f.atMost
	case f.atLeast > 0:
		goal = fmt.Sprintf("at least %g", f.atLeast)
		isMet = ratio >= f.atLeast
	}

	result := fmt.Sprintf("%.2f", ratio)
	if ratio > 0 && ratio < 0.1 {
		result = fmt.Sprintf("%.2g", ratio)
	}
	if !isMet {
		result = "**" + result + "**"
	}

	sides := fmt.Sprintf("%s ÷ %s %s", number(f.value), number(f.divisor), f.unit)
	return "| " + strings.Join([]string{f.name, sides, result, goal, f.remark}, " | ") + " |"
}

func printTable() {
	fmt.Println("\n| Benchmark | Measured | Ratio | Goal | Remarks |\n|---|--:|--:|---|---|")
	for _, f := range figures {
		fmt.Println(f)
	}
}

func number(value float64) string {
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.3g", value)
}

func megabytes(bytes int64) float64 {
	return float64(bytes) / megabyte
}

// percentile returns the value that this share of the values does not exceed.
func percentile(values []float64, share float64) float64 {
	return slices.Sorted(slices.Values(values))[int(share*float64(len(values)-1))]
}

// median returns the median of one figure of several runs.
func median[Run any](runs []Run, of func(Run) float64) float64 {
	values := sortedFigures(runs, of)
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

// spread returns the range of one figure of several runs.
func spread[Run any](runs []Run, of func(Run) float64) string {
	values := sortedFigures(runs, of)
	return number(values[0]) + " to " + number(values[len(values)-1])
}

func sortedFigures[Run any](runs []Run, of func(Run) float64) (values []float64) {
	for _, run := range runs {
		values = append(values, of(run))
	}
	slices.Sort(values)
	return values
}

func milliseconds(period time.Duration) float64 {
	return float64(period) / float64(time.Millisecond)
}

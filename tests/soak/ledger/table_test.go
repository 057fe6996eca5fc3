package ledger

import (
	"slices"
	"strings"
	"testing"
)

func TestPlantedFaultsOfCompactionAreFound(t *testing.T) {
	// The first generation ends with the tombstones 32, 34, 36 and 38, and the values between them.
	acknowledged := strings.Repeat("+", messagesPerGeneration)
	uncertainEnd := acknowledged[:38] + "??"
	muchLater := acknowledged + strings.Repeat("?", maxTombstoneAge)

	for _, c := range []struct {
		outcomes string
		received []int
		expected string
	}{
		{acknowledged, []int{32, 33, 34, 35, 36, 37, 38, 39}, ""},
		{acknowledged, []int{33, 35, 37, 39}, ""},
		{acknowledged, []int{33, 37, 39}, "key 0.3 has lost its last value"},
		{acknowledged, []int{27, 33, 37, 39}, "key 0.3 has lost its last value"},
		{acknowledged, []int{24, 33, 35, 37, 39}, "deleted key 0.0 has returned"},
		{acknowledged, []int{25, 33, 35, 37, 39}, "key 0.1 is not compacted"},
		{acknowledged, []int{35, 33, 37, 39}, "sequence 34 followed sequence 36"},
		{uncertainEnd, []int{30, 31, 33, 35, 37}, ""},
		{uncertainEnd, []int{33, 35, 37, 39}, ""},
		{uncertainEnd, []int{33, 35, 37}, "key 0.7 has lost its last value"},
		{muchLater, []int{32, 33, 35, 37, 39}, "the tombstone of key 0.0 has not expired"},
	} {
		channel := send(NewChannel("table", 16), c.outcomes)
		table := channel.NewTable()

		var errs []error
		for _, number := range c.received {
			errs = append(errs, table.Receive(uint64(number+1), channel.body(number)))
		}
		errs = append(errs, table.Compacted())

		first := max(0, slices.IndexFunc(errs, func(err error) bool { return err != nil }))
		expect(t, errs[first], c.expected)
	}
}

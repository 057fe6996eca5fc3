package ledger

import (
	"testing"
	"time"
)

// replayFrom sends two generations of messages, and replays them from this number on.
func replayFrom(t *testing.T, first int) *Table {
	channel := NewChannel("limited", 800)
	table := channel.NewTable()

	for number := range 2 * messagesPerGeneration {
		err := channel.Send(func(body []byte) error {
			if number < first {
				return nil
			}
			return table.Receive(uint64(number+1), body)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return table
}

func TestOnlyMessagesBeyondALimitMayBeSkipped(t *testing.T) {
	const superseded = messagesPerGeneration - keysPerGeneration

	for _, it := range []struct {
		first     int
		limits    Limits
		isAllowed bool
	}{
		{0, Limits{}, true},
		{1, Limits{Age: time.Hour}, false},
		{1, Limits{Age: time.Nanosecond}, true},
		{30, Limits{Bytes: 50_000}, true},
		{31, Limits{Bytes: 50_000}, false},
		{superseded, Limits{IsCompacted: true}, true},
		{superseded + 1, Limits{IsCompacted: true}, false},
	} {
		if err := replayFrom(t, it.first).Retained(it.limits); (err == nil) != it.isAllowed {
			t.Errorf("%+v: %v", it, err)
		}
	}
}

func TestAChannelAboveItsSizeIsDetected(t *testing.T) {
	if err := replayFrom(t, 30).Within(30_000); err != nil {
		t.Error(err)
	}
	if replayFrom(t, 29).Within(30_000) == nil {
		t.Error("51 messages with 600 random bytes fit into 30,000 bytes")
	}
}

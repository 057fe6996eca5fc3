package ledger

import (
	"errors"
	"testing"
)

// transact runs a transaction for each character, with two messages in each channel: + is committed, - is aborted, and
// the commit of ? times out.
func transact(outcomes string, channels ...*Channel) {
	for _, outcome := range outcomes {
		transaction := begin(channels...)

		switch outcome {
		case '+':
			transaction.Commit(func() error { return nil })
		case '?':
			transaction.Commit(func() error { return errors.New("timeout") })
		}
	}
}

func begin(channels ...*Channel) *Transaction {
	transaction := new(Transaction)
	for _, channel := range channels {
		transaction.Add(channel)
		transaction.Add(channel)
	}
	return transaction
}

func TestPlantedFaultsOfTransactionsAreFound(t *testing.T) {
	cases := []struct {
		name       string
		outcomes   string
		deliveries []delivery
		subscriber string
		group      string
	}{
		{"no fault", "-+-", []delivery{{3, 2}, {4, 3}}, "", ""},
		{"unknown outcome is an abort", "?+", []delivery{{3, 2}, {4, 3}}, "", ""},
		{"unknown outcome is a commit", "?", []delivery{{1, 0}, {2, 1}}, "", ""},
		{"aborted read", "+-", []delivery{{1, 0}, {2, 1}, {3, 2}}, "not committed", "not committed"},
		{"lost", "+-+", []delivery{{5, 4}, {6, 5}}, "skipped", "skipped"},
		{"last one lost", "-+", []delivery{{3, 2}}, "not arrived", "not arrived"},
		{"first half lost", "?", []delivery{{2, 1}}, "skipped", "skipped"},
		{"second half lost", "?", []delivery{{1, 0}}, "not arrived", "not arrived"},
		{"repeated", "+", []delivery{{1, 0}, {2, 1}, {2, 1}}, "followed", ""},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			events := NewChannel("events", 32)
			transact(c.outcomes, events)
			expect(t, deliver(events, events.NewSubscriber(), c.deliveries), c.subscriber)

			partition := NewChannel("partition", 32)
			transact(c.outcomes, partition)
			expect(t, deliver(partition, partition.NewGroup(), c.deliveries), c.group)
		})
	}
}

func TestTransactionThatIsTornBetweenChannelsIsFound(t *testing.T) {
	first := NewChannel("a", 32)
	second := NewChannel("b", 32)
	transact("?", first, second)
	expect(t, second.NewReplay().Drained(), "")

	expect(t, deliver(first, first.NewReplay(), []delivery{{1, 0}, {2, 1}}), "")
	expect(t, second.NewReplay().Drained(), "not arrived")
}

// The first transaction is committed during the backup, and the second is aborted during it.
func TestRestoreKeepsTransactionsWhole(t *testing.T) {
	cases := []struct {
		stored   []delivery
		expected string
	}{
		{nil, ""},
		{[]delivery{{1, 0}, {2, 1}}, ""},
		{[]delivery{{1, 0}}, "not arrived"},
		{[]delivery{{1, 0}, {2, 1}, {3, 2}}, "not committed"},
	}

	for _, c := range cases {
		channel := NewChannel("a", 32)
		transaction := begin(channel)
		backup := channel.BeginBackup()
		transaction.Commit(func() error { return nil })
		transact("-", channel)
		backup.End()
		expect(t, deliver(channel, channel.NewReplay(), []delivery{{1, 0}, {2, 1}}), "")

		backup.Restore()
		expect(t, deliver(channel, channel.NewReplay(), c.stored), c.expected)
	}
}

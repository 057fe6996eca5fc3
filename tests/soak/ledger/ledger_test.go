package ledger

import (
	"errors"
	"strings"
	"testing"
)

type consumer interface {
	Receive(sequence uint64, body []byte) error
	Drained() error
}

type delivery struct {
	sequence uint64
	number   int
}

// send sends a message for each character: + is acknowledged, and ? times out.
func send(channel *Channel, outcomes string) *Channel {
	for _, outcome := range outcomes {
		channel.Send(func([]byte) error {
			if outcome == '?' {
				return errors.New("timeout")
			}
			return nil
		})
	}
	return channel
}

func deliver(channel *Channel, to consumer, deliveries []delivery) error {
	for _, delivery := range deliveries {
		if err := to.Receive(delivery.sequence, channel.body(delivery.number)); err != nil {
			return err
		}
	}
	return to.Drained()
}

// expect requires an error that contains the text, or no error if the text is empty.
func expect(t *testing.T, err error, text string) {
	t.Helper()
	if (err == nil) != (text == "") || err != nil && !strings.Contains(err.Error(), text) {
		t.Errorf("expected %q, got %v", text, err)
	}
}

func TestPlantedFaultsAreFound(t *testing.T) {
	cases := []struct {
		name       string
		sent       string
		deliveries []delivery
		subscriber string
		group      string
		worker     string
	}{
		{"no fault", "++", []delivery{{1, 0}, {2, 1}}, "", "", ""},
		{"failed send is absent", "+?+", []delivery{{1, 0}, {2, 2}}, "", "", ""},
		{"failed send is stored late", "?+", []delivery{{1, 1}, {2, 0}}, "", "", ""},
		{"lost", "+++", []delivery{{1, 0}, {2, 2}}, "skipped", "skipped", "not arrived"},
		{"last one lost", "++", []delivery{{1, 0}}, "not arrived", "not arrived", "not arrived"},
		{"skipped", "+++", []delivery{{1, 0}, {3, 2}}, "followed", "skipped", "not arrived"},
		{"reordered", "++", []delivery{{1, 1}, {2, 0}}, "skipped", "skipped", "late"},
		{"repeated", "+", []delivery{{1, 0}, {1, 0}}, "followed", "", "repeated"},
		{"stored twice", "?", []delivery{{1, 0}, {2, 0}}, "twice", "twice", "twice"},
		{"sequence reused", "++", []delivery{{1, 0}, {1, 1}}, "followed", "changed", "changed"},
		{"invented", "+", []delivery{{1, 0}, {2, 1}}, "never sent", "never sent", "never sent"},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			events := send(NewChannel("events", 32), c.sent)
			expect(t, deliver(events, events.NewSubscriber(), c.deliveries), c.subscriber)

			partition := send(NewChannel("partition", 32), c.sent)
			expect(t, deliver(partition, partition.NewGroup(), c.deliveries), c.group)

			queue := send(NewChannel("queue", 32), c.sent)
			expect(t, deliver(queue, queue.NewWorker(), c.deliveries), c.worker)
		})
	}
}

func TestWrongBodiesAreFound(t *testing.T) {
	channel := send(NewChannel("a", 32), "+")
	flipped := channel.body(0)
	flipped[31] ^= 1

	for _, body := range [][]byte{nil, flipped, channel.body(0)[:31], NewChannel("b", 32).body(0)} {
		expect(t, channel.NewReplay().Receive(1, body), "never sent")
	}
}

func TestReplicasThatDifferAreFound(t *testing.T) {
	channel := send(NewChannel("a", 32), "?+")

	expect(t, deliver(channel, channel.NewReplay(), []delivery{{1, 0}, {2, 1}}), "")
	expect(t, deliver(channel, channel.NewReplay(), []delivery{{1, 1}}), "twice")
}

func TestExcusesRunOutAndCoverNoSettledMessage(t *testing.T) {
	queue := send(NewChannel("a", 32), "+")
	worker := queue.NewWorker()

	worker.Excuse(1)
	expect(t, deliver(queue, worker, []delivery{{1, 0}, {1, 0}}), "")
	expect(t, deliver(queue, worker, []delivery{{1, 0}}), "repeated")

	worker.Settle()
	worker.Excuse(1)
	expect(t, deliver(queue, worker, []delivery{{1, 0}}), "settled")
}

// Message 0 is sent before the backup, 1 during it, 2 after it, and 3 after the restore.
func TestRestoreKeepsExactlyWhatTheBackupMayHold(t *testing.T) {
	cases := []struct {
		stored   []delivery
		expected string
	}{
		{[]delivery{{1, 0}, {2, 3}}, ""},
		{[]delivery{{1, 0}, {2, 1}, {3, 3}}, ""},
		{[]delivery{{1, 3}}, "changed"},
		{[]delivery{{1, 0}, {2, 1}, {3, 2}}, "after the restored backup"},
	}

	for _, c := range cases {
		channel := send(NewChannel("a", 32), "+")
		subscriber := channel.NewSubscriber()
		backup := channel.BeginBackup()
		send(channel, "+")
		backup.End()
		expect(t, deliver(send(channel, "+"), subscriber, []delivery{{1, 0}, {2, 1}, {3, 2}}), "")

		backup.Restore()
		expect(t, deliver(send(channel, "+"), channel.NewReplay(), c.stored), c.expected)

		if c.expected == "" {
			expect(t, deliver(channel, subscriber, c.stored[1:]), "")
		}
	}
}

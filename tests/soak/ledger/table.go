package ledger

import (
	"fmt"
	"maps"
	"slices"
)

const (
	// Each generation of messages has keys of its own, so a key's last message stays its last for the rest of the run.
	keysPerGeneration     = 8
	messagesPerGeneration = 5 * keysPerGeneration
	// A tombstone must have expired once the channel has this many later messages and is at rest.
	maxTombstoneAge = 5 * messagesPerGeneration
)

// KeyOf returns the key of a body in a compacted channel, and whether it is sent as a tombstone.
func KeyOf(body []byte) (key string, isTombstone bool) {
	return keyOf(numberOf(body)), deletesKey(numberOf(body))
}

func keyOf(number int) string {
	return fmt.Sprintf("%d.%d", number/messagesPerGeneration, number%keysPerGeneration)
}

// The last message of every other key is a tombstone.
func deletesKey(number int) bool {
	return number%messagesPerGeneration >= messagesPerGeneration-keysPerGeneration && number%2 == 0
}

// Table checks one replay of a compacted channel. It does not outlive a restore.
type Table struct {
	channel *Channel
	// The last sequence that it received.
	sequence uint64
	// The numbers of the messages that it received for each key, in order.
	received map[string][]int
}

// NewTable returns a table that has received nothing.
func (c *Channel) NewTable() *Table {
	return &Table{channel: c, received: map[string][]int{}}
}

// Receive records a delivery, and returns the guarantee that it breaks.
func (t *Table) Receive(sequence uint64, body []byte) error {
	c := t.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	if sequence <= t.sequence {
		return c.errorf("sequence %d followed sequence %d", sequence, t.sequence)
	}
	number, err := c.identify(sequence, body)
	if err != nil {
		return err
	}

	t.sequence = sequence
	t.received[keyOf(number)] = append(t.received[keyOf(number)], number)
	return nil
}

// Compacted returns an error unless the table has exactly the last value of each key. The sender must have stopped before
// the replay. An error may end when compaction has caught up, but a lost or returned key stays so.
func (t *Table) Compacted() error {
	c := t.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	// Of each key's messages, any of these may be the last one that is stored.
	candidates := map[string][]int{}
	for number, message := range c.messages {
		switch key := keyOf(number); message.outcome {
		case acknowledged:
			candidates[key] = []int{number}
		case unknown:
			candidates[key] = append(candidates[key], number)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(candidates)) {
		if err := t.checkKey(key, candidates[key]); err != nil {
			return err
		}
	}
	return nil
}

func (t *Table) checkKey(key string, candidates []int) error {
	c := t.channel
	received := t.received[key]
	if len(received) == 0 {
		if c.messages[candidates[0]].outcome == acknowledged && !slices.ContainsFunc(candidates, deletesKey) {
			return c.errorf("key %s has lost its last value, message %d", key, candidates[0])
		}
		return nil
	}

	last := received[len(received)-1]
	switch {
	case !slices.Contains(candidates, last) && deletesKey(candidates[0]):
		return c.errorf("deleted key %s has returned with message %d", key, last)
	case !slices.Contains(candidates, last):
		return c.errorf("key %s has lost its last value, message %d, and ends with message %d", key, candidates[0], last)
	case len(received) > 1:
		return c.errorf("key %s is not compacted: it has messages %v", key, received)
	case deletesKey(last) && last+maxTombstoneAge < len(c.messages) && c.messages[last].sequence < t.sequence:
		return c.errorf("the tombstone of key %s has not expired", key)
	}
	return nil
}

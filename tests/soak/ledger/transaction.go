package ledger

import "sync/atomic"

// Transaction is a set of messages, in any channels, that consumers get together or not at all. Until Commit is called
// they must get none, so an abort needs no call. A channel has one transaction at a time.
type Transaction struct {
	positions []position
	// A consumer has received one of the messages, which proves a commit whose outcome was unknown.
	isSeen atomic.Bool
}

type position struct {
	channel *Channel
	number  int
}

// Add returns the body of the channel's next message.
func (t *Transaction) Add(c *Channel) []byte {
	c.lock.Lock()
	defer c.lock.Unlock()

	number := len(c.messages)
	c.messages = append(c.messages, message{outcome: uncommitted, transaction: t})
	c.hasGaps = true
	t.positions = append(t.positions, position{c, number})
	return c.body(number)
}

// Commit calls the function, which returns nil if the broker acknowledged the commit.
func (t *Transaction) Commit(commit func() error) error {
	t.setOutcome(unknown)
	if err := commit(); err != nil {
		return err
	}

	t.setOutcome(acknowledged)
	return nil
}

func (t *Transaction) setOutcome(outcome outcome) {
	for _, position := range t.positions {
		position.channel.lock.Lock()
		position.channel.messages[position.number].outcome = outcome
		position.channel.lock.Unlock()
	}
}

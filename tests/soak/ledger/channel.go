// Package ledger checks what applications received against what they sent. It does no I/O.
package ledger

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

type outcome uint8

const (
	// The send failed or is in progress, so the message may be stored once or not at all.
	unknown outcome = iota
	acknowledged
	// The message was sent after a backup that has been restored since.
	rolledBack
	// The message's transaction is open or was aborted.
	uncommitted
)

type message struct {
	outcome outcome
	// When its send began. It is unset in a transaction.
	sentAt time.Time
	// Zero until the message is received.
	sequence uint64
	// Nil unless it was sent in one.
	transaction *Transaction
}

// isStored reports whether every consumer must get the message.
func (m *message) isStored() bool {
	return m.outcome == acknowledged || m.outcome == unknown && m.transaction != nil && m.transaction.isSeen.Load()
}

// Channel is the history of a queue, an events store channel or a partition. It has one sender, which sends one message
// or transaction at a time and never repeats one. Messages are numbered from 0, and the broker's sequences start at 1.
type Channel struct {
	Name string

	// The lock also guards the channel's consumers.
	lock      sync.Mutex
	bodyBytes int
	messages  []message
	numberAt  map[uint64]int
	onRestore []func()
	// Aborted transactions leave gaps in the sequences.
	hasGaps bool
	// A restore leaves a gap of at least restoreGap sequences.
	isRestored bool
}

// NewChannel returns an empty history. A body has at least 8 bytes.
func NewChannel(name string, bodyBytes int) *Channel {
	return &Channel{Name: name, bodyBytes: bodyBytes, numberAt: map[uint64]int{}}
}

// body returns the number, followed by random bytes that no other message has. The last quarter is zeros, so that packing
// is worthwhile.
func (c *Channel) body(number int) []byte {
	body := make([]byte, c.bodyBytes)
	binary.BigEndian.PutUint64(body, uint64(number))
	rand.NewChaCha8(sha256.Sum256(fmt.Appendf(nil, "%s %d", c.Name, number))).Read(body[8:max(8, c.bodyBytes*3/4)])
	return body
}

func numberOf(body []byte) int {
	return int(binary.BigEndian.Uint64(body))
}

// Send passes the next body to the function, which returns nil if the broker acknowledged it.
func (c *Channel) Send(send func(body []byte) error) error {
	c.lock.Lock()
	number := len(c.messages)
	c.messages = append(c.messages, message{sentAt: time.Now()})
	c.lock.Unlock()

	if err := send(c.body(number)); err != nil {
		return err
	}

	c.lock.Lock()
	defer c.lock.Unlock()
	c.messages[number].outcome = acknowledged
	return nil
}

// Sent returns how many sends have begun.
func (c *Channel) Sent() int {
	c.lock.Lock()
	defer c.lock.Unlock()
	return len(c.messages)
}

// BodyBytes returns the size of all bodies that the channel holds at most.
func (c *Channel) BodyBytes() (total int64) {
	c.lock.Lock()
	defer c.lock.Unlock()

	for _, message := range c.messages {
		if message.outcome != rolledBack {
			total += int64(c.bodyBytes)
		}
	}
	return total
}

// identify returns the number of a received message, after the checks that hold for every kind of consumer.
func (c *Channel) identify(sequence uint64, body []byte) (int, error) {
	if len(body) != c.bodyBytes || binary.BigEndian.Uint64(body) >= uint64(len(c.messages)) {
		return 0, c.errorf("sequence %d has a body that was never sent", sequence)
	}

	number := numberOf(body)
	message := &c.messages[number]
	earlier, isTaken := c.numberAt[sequence]
	switch {
	case !bytes.Equal(body, c.body(number)):
		return 0, c.errorf("sequence %d has a body that was never sent", sequence)
	case message.outcome == rolledBack:
		return 0, c.errorf("message %d was sent after the restored backup", number)
	case message.outcome == uncommitted:
		return 0, c.errorf("sequence %d has message %d, whose transaction was not committed", sequence, number)
	case message.sequence != 0 && message.sequence != sequence:
		return 0, c.errorf("message %d is stored twice, at sequences %d and %d", number, message.sequence, sequence)
	case isTaken && earlier != number:
		return 0, c.errorf("sequence %d changed from message %d to message %d", sequence, earlier, number)
	}

	if message.transaction != nil {
		message.transaction.isSeen.Store(true)
	}

	message.sequence = sequence
	c.numberAt[sequence] = number
	return number, nil
}

func (c *Channel) errorf(format string, values ...any) error {
	return fmt.Errorf("%s: %s", c.Name, fmt.Sprintf(format, values...))
}

// Backup says which messages of a channel a backup must hold, and which it cannot.
type Backup struct {
	channel *Channel
	// The messages below this number had their outcome when the backup began.
	included int
	// The messages from this number on were sent after it ended.
	excluded int
}

// BeginBackup must be called before the backup begins.
func (c *Channel) BeginBackup() *Backup {
	c.lock.Lock()
	defer c.lock.Unlock()

	included := len(c.messages)
	for included > 0 && c.messages[included-1].outcome != acknowledged {
		included--
	}
	return &Backup{channel: c, included: included}
}

// End must be called after the backup has ended.
func (b *Backup) End() {
	b.excluded = b.channel.Sent()
}

// Restore rolls the channel and its consumers back. No application may be running.
func (b *Backup) Restore() {
	c := b.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	c.isRestored = true
	for number := range c.messages {
		message := &c.messages[number]
		if number >= b.excluded {
			message.outcome = rolledBack
		} else if number >= b.included && message.outcome == acknowledged {
			message.outcome = unknown
		}

		if message.outcome != acknowledged {
			delete(c.numberAt, message.sequence)
			message.sequence = 0
			if message.transaction != nil {
				message.transaction.isSeen.Store(false)
			}
		}
	}

	for _, rollBack := range c.onRestore {
		rollBack()
	}
}

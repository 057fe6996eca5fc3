package ledger

import (
	"math"
	"time"
)

// A stored record has at most this much beside its body.
const recordOverheadBytes = 200

// Limits says which messages the broker may delete from a channel. A limit of 0 is none.
type Limits struct {
	Age time.Duration
	// The compressed size.
	Bytes       int
	IsCompacted bool
}

// Retained returns an error if the replay has skipped a message that the limits keep. The sender may be running.
func (t *Table) Retained(limits Limits) error {
	c := t.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	isReceived := map[int]bool{}
	end := 0
	for _, numbers := range t.received {
		for _, number := range numbers {
			isReceived[number] = true
			end = max(end, number)
		}
	}

	for number, message := range c.messages[:end] {
		if message.outcome == acknowledged && !isReceived[number] && !c.mayBeDeleted(number, limits) {
			age := time.Since(message.sentAt).Round(time.Second)
			return c.errorf("message %d of %d is gone after %v, although it is within the limits", number, len(c.messages), age)
		}
	}
	return nil
}

func (c *Channel) mayBeDeleted(number int, limits Limits) bool {
	newerBytes := (len(c.messages) - 1 - number) * (c.bodyBytes + recordOverheadBytes)

	return limits.Age > 0 && time.Since(c.messages[number].sentAt) >= limits.Age ||
		limits.Bytes > 0 && newerBytes >= limits.Bytes ||
		limits.IsCompacted && c.mayBeSuperseded(number)
}

// A send with an unknown outcome may have been stored after later ones.
func (c *Channel) mayBeSuperseded(number int) bool {
	first := number - number%messagesPerGeneration

	for other := first; other < min(first+messagesPerGeneration, len(c.messages)); other++ {
		outcome := c.messages[other].outcome
		if keyOf(other) == keyOf(number) && (outcome == unknown || outcome == acknowledged && other > number) {
			return true
		}
	}
	return false
}

// Within returns an error if the channel holds more than this many compressed bytes, from the replay's first message on.
// It does not apply to a compacted channel.
func (t *Table) Within(maxBytes int) error {
	c := t.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	first := math.MaxInt
	for _, numbers := range t.received {
		first = min(first, numbers[0])
	}

	// The random part of a body does not compress.
	held := 0
	for number, message := range c.messages {
		if number >= first && message.outcome == acknowledged {
			held += c.bodyBytes * 3 / 4
		}
	}

	if held > maxBytes {
		return c.errorf("it holds at least %d bytes, and may hold %d", held, maxBytes)
	}
	return nil
}

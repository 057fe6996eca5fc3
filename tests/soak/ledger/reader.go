package ledger

// restoreGap is the min number of sequences that a restore skips.
const restoreGap = 1_000_000_000

// Reader checks a consumer of stored events: it gets every acknowledged one, in the order in which they were sent.
type Reader struct {
	channel   *Channel
	mayRepeat bool
	// The last sequence that it received.
	sequence uint64
	// It has received every acknowledged message below this number.
	next int
}

// NewReplay returns a reader that gets each sequence exactly once, and does not outlive a restore.
func (c *Channel) NewReplay() *Reader {
	return &Reader{channel: c}
}

// NewSubscriber returns a reader that gets each sequence exactly once, and resumes at NextSequence.
func (c *Channel) NewSubscriber() *Reader {
	reader := c.NewReplay()
	c.onRestore = append(c.onRestore, reader.rewind)
	return reader
}

// NewGroup returns a reader that resumes at an offset in the broker, and so may get events again.
func (c *Channel) NewGroup() *Reader {
	return &Reader{channel: c, mayRepeat: true}
}

// rewind goes back to the last event that certainly survived the restore.
func (r *Reader) rewind() {
	for ; r.sequence > 0; r.sequence-- {
		if _, survived := r.channel.numberAt[r.sequence]; survived {
			return
		}
	}
}

// NextSequence returns the sequence after the last one received.
func (r *Reader) NextSequence() uint64 {
	r.channel.lock.Lock()
	defer r.channel.lock.Unlock()
	return r.sequence + 1
}

// Receive records a delivery, and returns the guarantee that it breaks.
func (r *Reader) Receive(sequence uint64, body []byte) error {
	c := r.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	passesGap := c.hasGaps && sequence > r.sequence || c.isRestored && sequence > r.sequence+restoreGap
	isNext := sequence == r.sequence+1 || passesGap
	if !r.mayRepeat && !isNext {
		return c.errorf("sequence %d followed sequence %d", sequence, r.sequence)
	}

	number, err := c.identify(sequence, body)
	if err != nil {
		return err
	}

	if missing, found := r.firstMissing(number); found {
		return c.errorf("message %d arrived, but acknowledged message %d was skipped", number, missing)
	}

	r.sequence = sequence
	r.next = max(r.next, number+1)
	return nil
}

// Reached returns an error unless the reader has all acknowledged messages among the first `sent`.
func (r *Reader) Reached(sent int) error {
	r.channel.lock.Lock()
	defer r.channel.lock.Unlock()

	if missing, found := r.firstMissing(sent); found {
		return r.channel.errorf("acknowledged message %d of %d has not arrived", missing, sent)
	}
	return nil
}

// Drained returns an error unless the reader has all acknowledged messages.
func (r *Reader) Drained() error {
	return r.Reached(r.channel.Sent())
}

func (r *Reader) firstMissing(end int) (int, bool) {
	for number := r.next; number < end; number++ {
		if r.channel.messages[number].isStored() {
			return number, true
		}
	}
	return 0, false
}

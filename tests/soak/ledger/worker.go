package ledger

// Worker checks the only consumer of a queue: it gets every acknowledged message. A message comes again or out of order
// only as far as Excuse allows, and never once it is settled.
type Worker struct {
	channel  *Channel
	received map[int]bool
	// The number after the highest one received.
	next int
	// The acknowledged messages below this number have left the queue.
	settled int
	excuses int
}

// NewWorker returns the consumer of this queue.
func (c *Channel) NewWorker() *Worker {
	worker := &Worker{channel: c, received: map[int]bool{}}
	// A restore brings back what was consumed after the backup.
	c.onRestore = append(c.onRestore, func() { worker.excuses += len(c.messages) - worker.settled })
	return worker
}

// Excuse allows this many more deliveries to be repeated or late, until the next call of Settle.
func (w *Worker) Excuse(deliveries int) {
	w.channel.lock.Lock()
	defer w.channel.lock.Unlock()
	w.excuses += deliveries
}

// Receive records a delivery, and returns the guarantee that it breaks.
func (w *Worker) Receive(sequence uint64, body []byte) error {
	c := w.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	number, err := c.identify(sequence, body)
	if err != nil {
		return err
	}

	if c.messages[number].outcome == acknowledged && number < w.next {
		if number < w.settled {
			return c.errorf("settled message %d was delivered again", number)
		}
		if w.excuses == 0 {
			return c.errorf("message %d is repeated or late, and no fault explains it", number)
		}
		w.excuses--
	}

	w.received[number] = true
	w.next = max(w.next, number+1)
	return nil
}

// Drained returns an error unless the worker has received all acknowledged messages.
func (w *Worker) Drained() error {
	c := w.channel
	c.lock.Lock()
	defer c.lock.Unlock()

	for number := w.settled; number < len(c.messages); number++ {
		if c.messages[number].outcome == acknowledged && !w.received[number] {
			return c.errorf("acknowledged message %d of %d has not arrived", number, len(c.messages))
		}
	}
	return nil
}

// Settle records that the queue is drained and empty. No earlier backup may be restored afterwards.
func (w *Worker) Settle() {
	w.channel.lock.Lock()
	defer w.channel.lock.Unlock()

	w.settled = len(w.channel.messages)
	w.excuses = 0
	clear(w.received)
}

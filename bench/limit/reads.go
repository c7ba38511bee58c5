package limit

import "context"

// Query performs a linearizable read. The primary waits for a confirmation from one backup, because the two form a
// majority. Only one confirmation round is in flight at a time; reads that arrive during it share the next round.
func (c *Primary) Query(ctx context.Context) error {
	r := c.requests.Get().(*request)
	c.readMu.Lock()
	if err := c.readErr; err != nil {
		c.readMu.Unlock()
		return err
	}
	c.reads = append(c.reads, r)
	err := c.startRound()
	c.readMu.Unlock()
	if err != nil {
		c.stop(err)
	}
	select {
	case err := <-r.done:
		c.requests.Put(r)
		return err
	case <-ctx.Done(): // A round still refers to r, so it is not reused.
		return ctx.Err()
	}
}

// startRound sends a confirmation request to the backups if reads are waiting and no round is in flight. Committed
// batches are always applied already, so a confirmed read can be answered at once.
func (c *Primary) startRound() error {
	if c.inFlight || len(c.reads) == 0 {
		return nil
	}
	c.round++
	c.inFlight = true
	c.reads, c.confirming = c.confirming[:0], c.reads
	c.frame = append(c.frame[:0], make([]byte, frameHeaderBytes)...)
	sealFrame(c.frame, kindConfirm, c.round, 0)
	for _, p := range c.peers {
		if err := p.send(c.frame); err != nil {
			return err
		}
	}
	return nil
}

func (c *Primary) roundConfirmed(round uint64) error {
	c.readMu.Lock()
	defer c.readMu.Unlock()
	if !c.inFlight || round != c.round {
		return nil
	}
	c.inFlight = false
	for _, r := range c.confirming {
		r.done <- nil
	}
	return c.startRound()
}

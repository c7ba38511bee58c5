package limit

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
)

// Options configures the baseline's logs.
type Options struct {
	// RetainBytes is how much of each log is kept: 32 MiB if zero. Opening a log writes that many zeros.
	RetainBytes int64
}

func (o Options) journalBytes() int64 { return cmp.Or(o.RetainBytes, 32<<20) }

// Primary replicates to two backups. Propose and Query may be called from any goroutine.
type Primary struct {
	journal  *journal
	peers    [2]*peer
	running  sync.WaitGroup
	requests sync.Pool
	wake     chan struct{} // signals that the queue has requests, or that the primary has stopped

	queueMu sync.Mutex
	queue   []*request
	spare   []*request // reusable buffer for the next queue
	stopErr error      // if set, new proposals fail with this error

	commitMu  sync.Mutex
	sent      []*batch  // uncommitted batches, oldest first
	first     uint64    // batch number of sent[0]
	durable   [3]uint64 // newest durable batch of each member
	machine   machine
	free      []*batch
	commitErr error         // if set, requests that were already dequeued fail with this error
	commit    atomic.Uint64 // newest committed batch, which has also been applied

	readMu     sync.Mutex
	reads      []*request // reads that wait for the next round
	confirming []*request // reads that wait for the round in flight
	round      uint64
	inFlight   bool
	frame      []byte
	readErr    error
}

// peer is the primary's end of a connection to a backup.
type peer struct {
	sendMu sync.Mutex
	conn   net.Conn
}

func (p *peer) send(frame []byte) error {
	p.sendMu.Lock()
	defer p.sendMu.Unlock()
	_, err := p.conn.Write(frame)
	return err
}

// request is a pooled proposal or read. Its caller waits on the channel.
type request struct {
	command []byte
	done    chan error
}

// batch holds the requests that one iteration of the loop dequeued. It is reused once it has been applied and the
// primary has saved it.
type batch struct {
	frame      []byte
	requests   []*request
	references int
}

// Start opens the primary's log in dir. It takes over the connections to the backups, unless it fails.
func Start(dir string, backups [2]net.Conn, options Options) (*Primary, error) {
	j, err := openJournal(dir, options.journalBytes())
	if err != nil {
		return nil, err
	}
	c := &Primary{journal: j, wake: make(chan struct{}, 1), first: 1}
	c.requests.New = func() any { return &request{done: make(chan error, 1)} }
	for i, conn := range backups {
		c.peers[i] = &peer{conn: conn}
	}
	for i := range c.peers {
		c.running.Go(func() { c.stop(c.readResponses(i)) })
	}
	c.running.Go(func() { c.stop(c.loop()) })
	return c, nil
}

// Propose replicates a command and returns when two members have saved it and the primary has applied it.
func (c *Primary) Propose(command []byte) error {
	r := c.requests.Get().(*request)
	r.command = command
	c.queueMu.Lock()
	if err := c.stopErr; err != nil {
		c.queueMu.Unlock()
		return err
	}
	c.queue = append(c.queue, r)
	first := len(c.queue) == 1
	c.queueMu.Unlock()
	if first {
		notify(c.wake)
	}
	return c.wait(r)
}

func (c *Primary) wait(r *request) error {
	err := <-r.done
	r.command = nil
	c.requests.Put(r)
	return err
}

func notify(slot chan struct{}) {
	select {
	case slot <- struct{}{}:
	default:
	}
}

// loop repeatedly turns the queued proposals into a batch, sends the batch, and saves it while the backups save it too.
func (c *Primary) loop() error {
	var frames [1][]byte
	for number := uint64(1); ; number++ {
		b := c.nextBatch(number)
		if b == nil {
			return nil
		}
		for _, p := range c.peers {
			if err := p.send(b.frame); err != nil {
				return err
			}
		}
		frames[0] = b.frame
		if err := c.journal.append(frames[:]); err != nil {
			return err
		}
		c.markDurable(0, number, b)
	}
}

// nextBatch waits for proposals and returns them as a batch. It returns nil once the primary has stopped.
func (c *Primary) nextBatch(number uint64) *batch {
	for {
		// The clients that the last batch woke are about to propose again. Yielding once lets their proposals join this
		// batch, which halves the syncs per write with 16 clients.
		runtime.Gosched()
		c.queueMu.Lock()
		taken, stopped := c.queue, c.stopErr != nil
		if len(taken) > 0 && !stopped {
			n := batchLength(taken)
			c.queue, c.spare = append(c.spare[:0], taken[n:]...), nil
			taken = taken[:n]
		}
		c.queueMu.Unlock()
		switch {
		case stopped:
			return nil
		case len(taken) == 0:
			<-c.wake
			continue
		}
		c.commitMu.Lock()
		defer c.commitMu.Unlock()
		if c.commitErr != nil {
			for _, r := range taken {
				r.done <- c.commitErr
			}
			return nil
		}
		b := &batch{}
		if n := len(c.free); n > 0 {
			b, c.free = c.free[n-1], c.free[:n-1]
		}
		b.references = 2
		b.requests = append(b.requests[:0], taken...)
		b.frame = append(b.frame[:0], make([]byte, frameHeaderBytes)...)
		for _, r := range taken {
			b.frame = appendEntry(b.frame, r.command)
		}
		sealFrame(b.frame, kindBatch, number, c.commit.Load())
		c.sent = append(c.sent, b)
		c.queueMu.Lock()
		c.spare = taken[:0]
		c.queueMu.Unlock()
		return b
	}
}

// batchBytesMax limits a batch. With a long queue of large commands, one batch can then be sent while another is
// written.
const batchBytesMax = 1 << 20

// batchLength returns how many of the requests fit into one batch. The result is at least one.
func batchLength(requests []*request) int {
	bytes := 0
	for i, r := range requests {
		if bytes += 4 + len(r.command); bytes > batchBytesMax && i > 0 {
			return i
		}
	}
	return len(requests)
}

// markDurable records that a member has saved all batches up to number. It applies the batches that two members have
// saved, and wakes their callers. own is the batch that the primary has saved, or nil for a backup's response.
func (c *Primary) markDurable(member int, number uint64, own *batch) {
	c.commitMu.Lock()
	defer c.commitMu.Unlock()
	if own != nil {
		c.release(own)
	}
	c.durable[member] = number
	d := c.durable
	commit := max(min(d[0], d[1]), min(d[0], d[2]), min(d[1], d[2]))
	n := 0
	for ; n < len(c.sent) && c.first+uint64(n) <= commit; n++ {
		b := c.sent[n]
		err := c.machine.apply(b.frame)
		for _, r := range b.requests {
			r.done <- err
		}
		c.release(b)
	}
	if n > 0 {
		c.first += uint64(n)
		c.sent = append(c.sent[:0], c.sent[n:]...)
		c.commit.Store(commit)
	}
}

func (c *Primary) release(b *batch) {
	b.references--
	if b.references == 0 {
		c.free = append(c.free, b)
	}
}

// readResponses handles the responses of backup i until the connection fails.
func (c *Primary) readResponses(i int) error {
	in := bufio.NewReader(c.peers[i].conn)
	var answer [answerBytes]byte
	for {
		if _, err := io.ReadFull(in, answer[:]); err != nil {
			return err
		}
		number := binary.LittleEndian.Uint64(answer[1:])
		if answer[0] == kindConfirm {
			if err := c.roundConfirmed(number); err != nil {
				return err
			}
			continue
		}
		c.markDurable(i+1, number, nil)
	}
}

// stop closes the connections and fails all waiting requests. Only the first call has an effect.
func (c *Primary) stop(why error) {
	c.queueMu.Lock()
	if c.stopErr != nil {
		c.queueMu.Unlock()
		return
	}
	if why == nil {
		why = errClosed
	}
	c.stopErr = why
	waiting := c.queue
	c.queue = nil
	c.queueMu.Unlock()
	notify(c.wake)
	for _, p := range c.peers {
		_ = p.conn.Close() // The primary already has its reason to stop.
	}
	c.commitMu.Lock()
	for _, b := range c.sent {
		waiting = append(waiting, b.requests...)
	}
	c.sent, c.commitErr = nil, why
	c.commitMu.Unlock()
	c.readMu.Lock()
	waiting = append(waiting, c.reads...)
	if c.inFlight {
		waiting = append(waiting, c.confirming...)
	}
	c.reads, c.confirming, c.inFlight, c.readErr = nil, nil, false, why
	c.readMu.Unlock()
	for _, r := range waiting {
		r.done <- why
	}
}

var errClosed = errors.New("limit: closed")

// Close stops the primary. If it had already failed, Close returns the cause.
func (c *Primary) Close() error {
	c.stop(errClosed)
	c.running.Wait()
	err := c.stopErr
	if errors.Is(err, errClosed) {
		err = nil
	}
	return errors.Join(err, c.journal.close())
}

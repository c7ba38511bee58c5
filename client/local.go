package client

import (
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// localPath carries the proposals of a connection to a server in the same process. For the core they are requests on that
// connection like any other, so sessions, retries and failover need no second implementation (design/clients.md#local-path).
//
// The server completes a proposal in its event loop or between two commands, where it must not wait for the client's lock or for
// the application. So a blocked caller reports its own response to the core, and reportLoop reports those of Submit.
type localPath struct {
	conn   *conn
	server wire.LocalServer

	mu       sync.Mutex
	answered []*attempt    // attempts whose responses reportLoop must pass to the core
	wakeup   chan struct{} // wakes reportLoop; has capacity 1
}

// attempt tracks a proposal to a server in the same process, until the client has handled the response. It implements
// wire.LocalCompletion.
type attempt struct {
	clientcore.LoanCall // used only if the proposal uses a lent session
	path                *localPath
	waiter              *waiter // the blocked caller; nil for Submit
	command             []byte  // a copy, because the call can end before the server has released the command
	response            wire.ClientResponse
}

// pooledCommandBytesMax is the size of the largest buffer that a pooled attempt keeps.
const pooledCommandBytesMax = 64 << 10

func newLocalPath(k *conn, server wire.LocalServer) *localPath {
	return &localPath{conn: k, server: server, wakeup: make(chan struct{}, 1)}
}

func (c *Client) newAttempt(w *waiter, command []byte) *attempt {
	a, ok := c.attempts.Get().(*attempt)
	if !ok {
		a = new(attempt)
	}
	a.waiter, a.command, a.response.IsLocal = w, append(a.command[:0], command...), true
	return a
}

// proposeUnderLoan passes a blocked caller's command to the server without involving the core. It returns nil if no lent
// session has a free sequence number.
func (c *Client) proposeUnderLoan(w *waiter, command []byte) *clientcore.Loan {
	if c.core == nil || !c.core.MayBorrow(command) {
		return nil
	}
	a := c.newAttempt(w, command)
	k := &a.LoanCall
	k.Body, k.Tag, k.Handle = command, w, &w.handle
	proposal := wire.LocalProposal{Command: a.command}
	path, ok := c.core.Borrow(k, &proposal).(*localPath)
	if !ok {
		a.recycle(c)
		return nil
	}
	lent := k.Loan() // After Enqueue, another goroutine may recycle the attempt.
	a.path = path
	w.turn = path.server.Enqueue(proposal, a)
	return lent
}

// finishUnderLoan gives w its result and returns true if the proposal succeeded on a session that is still lent.
func (a *attempt) finishUnderLoan(w *waiter) bool {
	c, r := a.path.conn.client, &a.response
	if a.Loan() == nil || r.Err != nil || !c.core.FinishBorrowed(&a.LoanCall, r.Index) {
		return false
	}
	w.index = uint64(r.Index)
	if len(r.Result) > 0 {
		w.result = append([]byte(nil), r.Result...)
	}
	a.recycle(c)
	return true
}

// handOver passes a proposal to the server. The caller holds the client's lock, which keeps the proposals in order.
func (p *localPath) handOver(h *clientcore.Handover) {
	w, _ := h.Tag.(*waiter)
	a := p.conn.client.newAttempt(w, h.Proposal.Command)
	a.path, a.response.ID, h.Proposal.Command = p, h.ID, a.command
	switch turn := p.server.Enqueue(h.Proposal, a); {
	case turn == nil:
	case w != nil && w == p.conn.client.caller:
		w.turn = turn
	default:
		turn.Schedule()
	}
}

// MarkIndexInexact implements wire.LocalCompletion.
func (a *attempt) MarkIndexInexact() { a.response.LocalInexact = true }

// Complete implements wire.LocalCompletion.
func (a *attempt) Complete(result []byte, err error) { a.CompleteAt(0, result, err) }

// CompleteAt implements wire.LocalCompletion.
func (a *attempt) CompleteAt(index raft.Index, result []byte, err error) {
	a.response.Index, a.response.Result, a.response.Err = index, result, err
	if w := a.waiter; w != nil && w.answered.CompareAndSwap(nil, a) {
		w.wake()
		return
	}
	a.path.reportLater(a)
}

// reportLater queues a response for reportLoop, which passes it to the core.
func (p *localPath) reportLater(a *attempt) {
	p.mu.Lock()
	p.answered = append(p.answered, a)
	first := len(p.answered) == 1
	p.mu.Unlock()
	if first {
		chans.Notify(p.wakeup)
	}
}

// report passes the response to the core, on the goroutine that is blocked on w.
func (a *attempt) report(w *waiter) error {
	a.convertError()
	c := a.path.conn.client
	return c.runEvent(func() {
		c.caller = w
		a.deliver(c.now())
	})
}

// deliver passes the response to the core, and recycles the attempt. The caller holds the client's lock.
func (a *attempt) deliver(now time.Duration) {
	k := a.path.conn
	k.client.engine.Heard(now, k.id)
	if a.Loan() != nil {
		k.client.core.Recall(a.Loan())
		a.response.ID = a.RequestID()
	}
	k.client.engine.Received(now, k.id, &a.response)
	a.recycle(k.client)
}

// reportLoop passes to the core the responses that no blocked caller reports. It runs until the connection ends.
func (p *localPath) reportLoop() {
	var batch []*attempt
	for c := p.conn.client; ; {
		select {
		case <-p.conn.ctx.Done():
			return
		case <-p.wakeup:
		}
		p.mu.Lock()
		batch, p.answered = p.answered, batch[:0]
		p.mu.Unlock()
		for _, a := range batch {
			a.convertError()
		}
		// The error can be ignored here: it reports a panic, which Close also returns.
		_ = c.runEvent(func() {
			now := c.now()
			for _, a := range batch {
				a.deliver(now)
			}
		})
		clear(batch)
	}
}

// convertError encodes and decodes the response's error, so that it looks as if it had arrived over the network.
func (a *attempt) convertError() {
	r := &a.response
	if r.Err == nil {
		return
	}
	parsed, malformed := wire.ParseClientResponse(wire.AppendClientError(nil, r.ID, a.path.server.Hint(r.Err)))
	r.Err = parsed.Err
	if malformed != nil {
		r.Err = clientcore.WithUnknownOutcome(malformed)
	}
}

func (a *attempt) recycle(c *Client) {
	if cap(a.command) > pooledCommandBytesMax {
		a.command = nil
	}
	*a = attempt{command: a.command}
	c.attempts.Put(a)
}

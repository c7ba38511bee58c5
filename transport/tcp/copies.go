package tcp

import (
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// A copy of a server has the same server id and store id as its original, but another run id. So has a server that has
// restarted or moved, while bytes of its last run may still arrive. This file tells the two apart (design/members.md#copies).

// refusedRunsMax limits the refused runs that are remembered for one store.
const refusedRunsMax = 64

// addressRecorder is implemented by the handler of a server. With any other handler, copies are only reported.
type addressRecorder interface {
	// RecordedAddress returns the address of a store in the membership, or "" if it is not a member.
	RecordedAddress(peer raft.ServerID, store raft.StoreID) string
}

// storeRuns holds the process runs of one store, oldest first. Transport.mu guards it and its runs.
type storeRuns struct {
	connected []*peerRun
	refused   []*peerRun
	judging   bool // judging is true while judgeRuns runs.
}

// peerRun is one process run of another server. Its times count from Transport.createdAt.
type peerRun struct {
	id        raft.RunID
	conns     []net.Conn    // conns holds the connections in both directions.
	hello     *wire.Hello   // hello is from the latest inbound connection, or nil.
	source    string        // source is the host from which hello came.
	reachedAt []string      // reachedAt holds the addresses at which the run has answered.
	since     time.Duration // since is when the run first connected, or when it was refused.
	activeAt  atomic.Int64  // activeAt is when it last sent a control frame or, once refused, a handshake.
	refusal   *wire.Refused
	released  chan struct{} // released is closed when the run's messages need not wait any more.
}

func (r *peerRun) release() {
	if !chans.IsClosed(r.released) {
		close(r.released)
	}
}

// awaitRelease waits until a run's messages may be delivered. It returns an error if they must be dropped.
func (t *Transport) awaitRelease(r *peerRun) error {
	select {
	case <-r.released:
	case <-t.ctx.Done():
		return transport.ErrClosed
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if r.refusal != nil {
		return r.refusal
	}
	return nil
}

func findRun(runs []*peerRun, id raft.RunID) *peerRun {
	for _, r := range runs {
		if r.id == id {
			return r
		}
	}
	return nil
}

func (r *peerRun) markActive(t *Transport) { r.activeAt.Store(int64(time.Since(t.createdAt))) }

func (r *peerRun) markReached(address string) {
	if !slices.Contains(r.reachedAt, address) {
		r.reachedAt = append(r.reachedAt, address)
	}
}

// origin says where an operator finds the process.
func (r *peerRun) origin() string {
	if r.hello == nil {
		return fmt.Sprintf("address %q", r.reachedAt[0])
	}
	return fmt.Sprintf("address %q, connecting from %s", r.hello.Address, r.source)
}

// checkRun returns an error if the sender of a handshake is a refused run. The caller holds mu.
func (t *Transport) checkRun(from wire.PeerIdentity) error {
	if s := t.runs[peerKey{from.Server, from.Store}]; s != nil {
		if r := findRun(s.refused, from.Run); r != nil {
			r.markActive(t)
			return r.refusal
		}
	}
	return nil
}

// trackRun records a connection until untrackRun, unless its run is refused. The caller holds mu.
func (t *Transport) trackRun(from wire.PeerIdentity, conn net.Conn) (*peerRun, error) {
	if err := t.checkRun(from); err != nil {
		return nil, err
	}
	w := peerKey{from.Server, from.Store}
	if t.runs[w] == nil {
		t.runs[w] = new(storeRuns)
	}
	s := t.runs[w]
	r := findRun(s.connected, from.Run)
	if r == nil {
		r = &peerRun{id: from.Run, since: time.Since(t.createdAt), released: make(chan struct{})}
		s.connected = append(s.connected, r)
		delete(t.releaseRefusals, from.Server)
	}
	r.conns = append(r.conns, conn)
	s.releaseSoleRun()
	if len(s.connected) > 1 && !s.judging {
		s.judging = true
		t.wg.Go(func() { t.judgeRuns(w, s) })
	}
	return r, nil
}

// releaseSoleRun releases a run that has no rival. So a server that has moved waits at most until the connections of its last
// run time out.
func (s *storeRuns) releaseSoleRun() {
	if len(s.connected) == 1 {
		s.connected[0].release()
	}
}

// trackOutbound is trackRun for a connection that this server has dialled. It locks mu.
func (t *Transport) trackOutbound(c *outboundConn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, err := t.trackRun(c.remote, c)
	if err == nil {
		r.markReached(c.address)
	}
	return err
}

// untrackRun records the end of a connection.
func (t *Transport) untrackRun(from wire.PeerIdentity, conn net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	w := peerKey{from.Server, from.Store}
	s := t.runs[w]
	if r := findRun(s.connected, from.Run); r != nil {
		r.conns = slices.DeleteFunc(r.conns, func(c net.Conn) bool { return c == conn })
	}
	s.connected = slices.DeleteFunc(s.connected, func(r *peerRun) bool { return len(r.conns) == 0 })
	s.releaseSoleRun()
	if len(s.connected)+len(s.refused) == 0 {
		delete(t.runs, w)
	}
}

// judgeRuns looks for the original for as long as several runs of a store are connected. The messages of a later run wait
// for the first attempt, because a single message of a copy can depose a leader or mark a log as lost.
func (t *Transport) judgeRuns(w peerKey, s *storeRuns) {
	for t.ctx.Err() == nil {
		t.mu.Lock()
		earlier := slices.Clone(s.connected)
		s.judging = len(earlier) > 1
		t.mu.Unlock()
		if len(earlier) <= 1 {
			return
		}
		if original := t.dialRecordedAddress(w); original != nil {
			for _, conn := range append(t.refuseOthers(s, earlier, original), original) {
				conn.Close() //nolint:errcheck // the connection is no longer needed
			}
		}
		t.mu.Lock()
		for _, r := range earlier {
			r.release()
		}
		t.mu.Unlock()
		clock.Sleep(t.ctx, t.options.KeepaliveInterval)
	}
}

// dialRecordedAddress returns a new connection to the store's address in the membership. It returns nil if no run answers
// there, or a refused one.
func (t *Transport) dialRecordedAddress(w peerKey) *outboundConn {
	defer t.recoverHandlerPanic("RecordedAddress", w.id, nil)
	recorder, ok := t.handler.(addressRecorder)
	p := t.peers.Load().findExact(w)
	if !ok || p == nil {
		return nil
	}
	address := recorder.RecordedAddress(w.id, w.store)
	if address == "" {
		return nil
	}
	c, err := p.chunks.dial(p.ctx, w.store, address)
	if err != nil {
		t.log.Debug("peer does not answer at its recorded address", "peer", w.id, "error", err)
	}
	return c
}

// refuseOthers refuses the runs that were connected before the original was dialled, and returns their connections. The
// original was alive after each of them had started, so none of them is its successor.
func (t *Transport) refuseOthers(s *storeRuns, earlier []*peerRun, original *outboundConn) (conns []net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range earlier {
		if r.id == original.remote.Run {
			r.markReached(original.address)
		}
		// Several runs can answer at one host name or proxy. Any of them may then be the original.
		if len(r.conns) == 0 || slices.Contains(r.reachedAt, original.address) {
			continue
		}
		r.since = time.Since(t.createdAt)
		r.refusal = &wire.Refused{Code: wire.RefusedCopy, Reason: fmt.Sprintf(
			"a copy of server %d (%s) is refused, because another process with the same store has answered at the recorded "+
				"address %s: stop the copy; if the server has moved, stop the old process and restart the new one",
			original.remote.Server, r.origin(), original.address)}
		conns = append(conns, r.conns...)
		r.conns = nil
		s.refused = append(s.refused, r)
	}
	s.connected = slices.DeleteFunc(s.connected, func(r *peerRun) bool { return r.refusal != nil })
	s.releaseSoleRun()
	s.refused = slices.Delete(s.refused, 0, max(0, len(s.refused)-refusedRunsMax))
	if r := findRun(s.connected, original.remote.Run); r != nil && r.hello != nil {
		t.adoptAddresses(*r.hello) // Otherwise clients would still be redirected to the copy.
	}
	return conns
}

// describeCopies returns the problem of a store that runs more than once, or "". The last bytes of a run can arrive after
// its end, so only a run that keeps sending counts. The caller holds mu.
func (t *Transport) describeCopies(w peerKey) string {
	s := t.runs[w]
	if s == nil {
		return ""
	}
	for _, r := range s.refused {
		at := time.Duration(r.activeAt.Load())
		if at-r.since >= t.options.HandshakeTimeout && time.Since(t.createdAt)-at < t.options.BackoffMax+t.options.HandshakeTimeout {
			return r.refusal.Reason
		}
	}
	for i, newer := range s.connected {
		for _, older := range s.connected[:i] {
			if time.Duration(min(older.activeAt.Load(), newer.activeAt.Load()))-newer.since >= problemDelay {
				return fmt.Sprintf("server %d runs twice with the same store (%s; and %s), so acknowledged writes can be lost: "+
					"stop the copy", w.id, older.origin(), newer.origin())
			}
		}
	}
	return ""
}

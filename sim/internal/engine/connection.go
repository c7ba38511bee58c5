package engine

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/clientcore"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// conn is one connection from a client to a server. Bytes arrive in order, split into pieces of any size.
type conn struct {
	world       *world
	client      *simClient
	id          clientcore.ConnID
	host        *host
	incarnation int // the incarnation of the server process that accepted the connection
	open        bool
	spare       bool // the client has marked the connection, and has sent no request since
	pending     int  // the calls that the server has not answered

	lastArrivalAtServer, lastArrivalAtClient time.Duration // the arrival time of the last bytes sent in each direction
	// unread holds the bytes that have arrived at the server and have not been read.
	unread []byte
	reader *wire.ClientReader
}

// Read implements io.Reader for the server's end.
func (c *conn) Read(p []byte) (int, error) {
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	if n == 0 {
		return 0, errNoData
	}
	return n, nil
}

var errNoData = fmt.Errorf("sim: no data to read yet")

// disconnect closes both ends of a connection. Sometimes the client is not notified.
func (c *conn) disconnect() {
	if !c.open {
		return
	}
	c.open = false
	w := c.world
	if chance(w.netRand, 0.25) {
		return
	}
	w.after(w.net.delay(), func() {
		c.client.whenAwake(func() {
			c.client.core.Disconnected(w.now, c.id, errReset)
			c.client.runActions()
		})
	})
}

var errReset = fmt.Errorf("sim: connection reset")

// write sends bytes from the client to the server.
func (c *conn) write(raw []byte) {
	w := c.world
	for len(raw) > 0 {
		n := len(raw)
		if chance(w.netRand, 0.1) {
			n = 1 + w.netRand.IntN(n)
		}
		piece := raw[:n]
		raw = raw[n:]
		c.lastArrivalAtServer = max(c.lastArrivalAtServer, w.now+w.net.delay(), c.client.stalledUntil)
		w.at(c.lastArrivalAtServer, func() {
			switch {
			case !c.open || !c.host.up || c.host.incarnation != c.incarnation:
			case c.client.isCutOffFrom(c.host):
				c.disconnect()
			default:
				c.host.after(0, func() { c.receiveBytes(piece) })
			}
		})
	}
}

func (c *conn) receiveBytes(piece []byte) {
	if !c.open {
		return
	}
	c.unread = append(c.unread, piece...)
	for {
		raw, err := c.reader.Buffered()
		if err != nil {
			c.respond(wire.AppendClientNotice(nil, err))
			return
		}
		if raw == nil {
			if c.reader.Fill() != nil {
				return
			}
			continue
		}
		if string(raw) == wire.SpareMark {
			c.markSpare()
			continue
		}
		r, _, err := wire.ParseClientRequest(raw)
		if err != nil {
			c.world.fail(checkAnswered, "a client sent something that is not a request: %v", err)
			return
		}
		r.Body = c.reader.Keep(r.Body)
		c.unmarkSpare(&r)
		c.handleRequest(&r)
		if !c.open {
			return
		}
	}
}

// handleRequest handles a request in the same way as the client listener of a real server.
func (c *conn) handleRequest(r *wire.ClientRequest) {
	h, p := c.host, c.world.plan
	call := &serverCall{conn: c, id: r.ID, method: r.Method, arrivedAt: c.world.now, indexed: r.Indexed, consistency: r.Consistency, group: r.Group}
	switch r.Method {
	case wire.MethodHello:
		id := h.identity
		members, voters := c.announceSpares()
		raw, err := wire.AppendClientValue(nil, r.ID, wire.ClientHello{
			Version: wire.ClientVersion, Cluster: id.Cluster[:], Server: uint64(h.id), CommandBytesMax: p.CommandBytesMax,
			RequestBytesMax: p.CommandBytesMax + 128, OutstandingMax: 64, Indexes: true, History: true, Feed: true,
			Members: members, SpareServers: voters,
		})
		if err != nil {
			c.world.fail(checkAnswered, "hello: %v", err)
		}
		c.respond(raw)
		return
	case wire.MethodWaitCancel:
		c.cancelWait(r.WaitID)
		return
	case wire.MethodPing:
		c.respond(wire.AppendClientTrue(nil, r.ID))
		return
	}
	if (r.Method == wire.MethodStatus || r.Method == wire.MethodMembers) && int(r.Group) <= len(h.replicas) {
		c.answerFromStatus(r)
		return
	}
	if r.Group < 1 || int(r.Group) > len(h.replicas) {
		call.Complete(nil, fmt.Errorf("%w: %d", server.ErrNoGroup, r.Group))
		return
	}
	if len(r.Body) > p.CommandBytesMax {
		call.Complete(nil, server.ErrTooLarge)
		return
	}
	rep := h.replicas[r.Group-1]
	if rep.rejectsAsBusy(r) || !c.world.faultsEnded && chance(c.world.clientRand, 0.003) {
		call.Complete(nil, server.ErrBusy)
		return
	}
	call.replica = rep
	c.pending++
	call.replica.pendingCalls[call] = true
	if call.waitsForLog() {
		call.replica.pendingWrites++
	}
	c.submit(rep, r, call)
}

// requestOverhead is added to the size of a request's body when it is counted against queue limits.
const requestOverhead = 64

// rejectsAsBusy reports whether a request exceeds the replica's queue limits, like the inbox of a real server. An empty
// queue accepts a request of any size. An accepted request is added to queuedBytes.
func (r *replica) rejectsAsBusy(request *wire.ClientRequest) bool {
	p, bytes := r.host.world.plan, int64(len(request.Body)+requestOverhead)
	over := func(has int64, most int) bool { return has > 0 && has+bytes > int64(most) }
	var uncommitted, unapplied int64
	for _, other := range r.host.replicas {
		uncommitted, unapplied = uncommitted+other.seen.uncommitted+other.queuedBytes, unapplied+other.seen.unapplied+other.queuedBytes
	}
	if over(r.seen.unapplied+r.queuedBytes, p.UnappliedBytesMax) || over(unapplied, p.UnappliedBytesMax*p.ServerBytesFactor) ||
		request.Method == wire.MethodPropose && (over(r.seen.uncommitted+r.queuedBytes, p.UncommittedBytesMax) ||
			over(uncommitted, p.UncommittedBytesMax*p.ServerBytesFactor)) {
		return true
	}
	r.queuedBytes += bytes
	r.scheduleTurn() // The next turn frees the queued bytes, so a turn must follow even if the request needs none.
	return false
}

// answerFromStatus answers a status or members request from the replica's own state, without using the log.
func (c *conn) answerFromStatus(r *wire.ClientRequest) {
	rep := c.host.replicas[r.Group-1]
	st := rep.core.Status()
	var value any = wire.ClientStatus{Server: uint64(c.host.id), Groups: []wire.ClientGroup{{
		Group: uint64(r.Group), Role: st.Role.String(), Term: uint64(st.Term), Leader: uint64(st.Leader), First: uint64(st.First),
		Next: uint64(st.Next), Commit: uint64(st.Commit), Applied: uint64(st.Applied), Born: st.Born, Missing: []uint64{},
	}}}
	if r.Method == wire.MethodMembers {
		value = wire.ClientMembershipOf(rep.core.CommittedMembership())
	}
	raw, err := wire.AppendClientValue(nil, r.ID, value)
	if err != nil {
		c.world.fail(checkAnswered, "%s: %v", r.Method, err)
	}
	c.respond(raw)
}

func (c *conn) submit(rep *replica, r *wire.ClientRequest, call *serverCall) {
	switch r.Method {
	case wire.MethodPropose:
		rep.inputs.Propose(core.Proposal{
			Group: r.Group, Kind: raft.KindCommand, Session: r.Session, Sequence: r.Sequence, Floor: r.Floor, Command: r.Body,
		}, call)
	case wire.MethodQuery:
		if r.Consistency.Level == raft.Stale && !c.host.witness {
			j, ok := rep.core.QueryLocal(r.Body, call)
			if !ok {
				call.Complete(nil, server.ErrNotReady)
				return
			}
			rep.startJob(j)
			return
		}
		rep.inputs.Query(r.Body, r.Consistency, !r.Any, call)
	case wire.MethodWait:
		c.submitWait(rep, r, call)
	case wire.MethodBarrier:
		rep.inputs.Barrier(call)
	case wire.MethodSessionOpen:
		rep.inputs.Propose(core.Proposal{Group: r.Group, Kind: raft.KindSession}, call)
	case wire.MethodSessionClose, wire.MethodSessionKeep:
		rep.inputs.Propose(core.Proposal{
			Group: r.Group, Kind: raft.KindSession, Session: r.Session, Keep: r.Method == wire.MethodSessionKeep,
		}, call)
	default:
		call.Complete(nil, server.ErrMalformed)
		return
	}
	rep.scheduleTurn()
}

// serverCall is a client request that a server is processing. It is the Completion that encodes and sends the response.
type serverCall struct {
	conn      *conn
	id        uint32
	method    wire.Method
	arrivedAt time.Duration
	replica   *replica // the replica that must answer; nil if the request is answered before it reaches one
	ended     bool

	group       raft.GroupID
	consistency raft.Consistency
	indexed     bool       // the client has asked for the log index that the answer reflects
	inexact     bool       // the field index refers to a retry, not to the first execution
	index       raft.Index // the log index that the answer reflects; 0 if the replica did not report one
}

// CompleteAt implements server.IndexCompletion.
func (d *serverCall) CompleteAt(index raft.Index, result []byte, err error) {
	d.index = index
	d.Complete(result, err)
}

// waitsForLog reports whether the answer waits for a log entry.
func (d *serverCall) waitsForLog() bool {
	switch d.method {
	case wire.MethodPropose, wire.MethodSessionOpen, wire.MethodSessionClose, wire.MethodSessionKeep:
		return true
	}
	return false
}

// Complete implements server.Completion.
func (d *serverCall) Complete(result []byte, err error) {
	c := d.conn
	if d.ended {
		c.world.fail(checkAnswered, "server %d answers a request twice: %s", c.host.id, firstLine(err))
	}
	d.ended = true
	if d.replica != nil {
		delete(d.replica.pendingCalls, d)
		c.pending--
		if d.waitsForLog() {
			d.replica.pendingWrites--
		}
	}
	if !c.open {
		if err == nil && d.method == wire.MethodPropose {
			c.world.countSituation(sawResponseLost)
		}
		return
	}
	c.world.countError(err)
	if d.method == wire.MethodQuery {
		d.observeRead(result, err)
	}
	switch {
	case err != nil && d.indexed && d.index > 0 && wire.ClassOf(err) == wire.ClassResult:
		c.respond(wire.AppendClientErrorAt(nil, d.id, d.index, err))
	case err != nil:
		c.respond(wire.AppendClientError(nil, d.id, err))
	case d.indexed && d.inexact:
		c.respond(wire.AppendClientInexact(nil, d.id, d.index, result))
	case d.indexed && d.index > 0 && (d.method == wire.MethodPropose || d.method == wire.MethodQuery):
		c.respond(wire.AppendClientIndexed(nil, d.id, d.index, result))
	case d.method == wire.MethodPropose || d.method == wire.MethodQuery:
		c.respond(wire.AppendClientBytes(nil, d.id, result))
	case d.method == wire.MethodSessionOpen:
		session, err := server.SessionID(result)
		if err != nil {
			c.world.fail(checkAtMostOnce, "a session is opened with %x: %v", result, err)
			return
		}
		limits := &c.world.plan.Limits
		c.respond(wire.AppendClientSession(nil, d.id, wire.ClientSession{
			Session: session, ExpiryNanos: limits.SessionExpiryNanos, Window: uint64(limits.SessionResultsMax),
		}))
	default:
		c.respond(wire.AppendClientTrue(nil, d.id))
	}
}

func (w *world) countError(err error) {
	switch wire.CodeOf(err) {
	case wire.CodeNotLeader:
		w.countSituation(sawNotLeader)
	case wire.CodeBusy:
		w.countSituation(sawBusy)
	case wire.CodeSessionExpired:
		w.countSituation(sawSessionExpired)
	case wire.CodeSequence:
		w.countSituation(sawSequenceRefused)
	}
}

// respond sends a response to the client.
func (c *conn) respond(raw []byte) {
	w := c.world
	if !c.open {
		return
	}
	c.lastArrivalAtClient = max(c.lastArrivalAtClient, w.now+w.net.delay(), c.client.stalledUntil)
	w.at(c.lastArrivalAtClient, func() {
		switch {
		case !c.open:
		case c.client.isCutOffFrom(c.host):
			c.disconnect()
		default:
			c.client.whenAwake(func() { c.client.receive(c, raw) })
		}
	})
}

package clientcore

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// model simulates a cluster from the client's point of view, in virtual time. It has a replicated session table, a
// leader that changes, connections that break, and commands that are executed after their outcome was reported as
// unknown. The seed determines the whole run.
type model struct {
	random          *rand.Rand
	now             time.Duration
	events          eventHeap
	lastEventNumber uint64
	faults          modelFaults
	sessionBytesMax int // a copy of faults.resultBytesMax that stays in force when the faults stop
	core            *Core
	trace           strings.Builder // every event and action of the core

	leader                     int // a server id from 1 to servers, or 0 if there is no leader
	servers                    int
	sessions                   map[uint64]*modelSession
	sessionsOpened             uint64
	executed                   map[string]int    // by command
	results                    map[string]string // by command
	indexes                    map[string]uint64 // of each command's execution
	mostSessions               int               // the most sessions that the client has had at a time
	lostSeen                   bool              // Seen was below the index of a success
	handovers                  int
	loanSuccesses, loanRecalls int // how many calls under a loan have ended in each way
	maxSequenceSpread          int // the largest distance between a sequence number and its floor

	conns map[ConnID]*modelConn
	calls []*modelCall
	log   modelLog

	dialTime      [4]time.Duration // how much longer than usual a dial of each server takes
	frozenUntil   [4]time.Duration // when each server resumes
	frozenHangups int              // how often the client closed a connection to a frozen server

	laggingServer   int // the server whose state machine is far behind; 0 if there is none
	laggingRefusals int // how many requests such a server has refused
}

// modelFaults configures a run. Each float64 is the probability of a fault at each opportunity.
type modelFaults struct {
	connectionLoss, leaderChange, busy, sessionExpiry, responseLoss, lateExecution, cancel float64
	sessionless                                                                            bool
	outstandingBytesMax                                                                    int
	// the session window that servers report; 0 means that they report none
	window uint64
	// the limit on a session's stored results; 0 means none
	resultBytesMax int

	outstandingMax int
	diskFull       float64 // a leader refuses a proposal with an error that a retry would not fix
	smallServer    int     // this server accepts only short requests; 0 if there is none

	readAny     bool    // queries go to any server
	staysBehind float64 // a server that lacks the entries for a query refuses instead of catching up
	freeze      float64 // a server pauses for a while, and its connections stay open

	followerLag        float64 // another follower falls far behind, and the previous one recovers
	laggingAnswersBusy bool    // such a follower answers ErrBusy to everything, as if its inbox were full
	responseBytesMax   int     // the client's limit; 0 means none

	spareServers    int  // how many servers are announced for spare connections
	onlyLeaderHosts bool // the other servers answer ErrNoGroup

	leaderWait time.Duration // how long a replaced server waits for a leader before it refuses a request

	finalized   bool    // session ids are random, so the client may have several sessions
	blocking    float64 // a proposal comes from a blocked caller, who may use a loan
	localServer int     // the server in the client's process; 0 if there is none
}

type modelSession struct {
	floor   uint64
	results map[uint64]string
}

func (s *modelSession) bytes() (n int) {
	for _, r := range s.results {
		n += len(r)
	}
	return n
}

type modelConn struct {
	id             ConnID
	server         int
	open           bool
	lastRequestAt  time.Duration // when the latest request arrives; later requests must not overtake it
	lastResponseAt time.Duration
	lent           map[uint32]*LoanCall // the proposals under a loan, by an id that the core does not use
	// replaced is true if the address has since been given to another process. The old one still runs, without a leader.
	replaced bool
}

type modelCall struct {
	command     string
	op          Op
	handle      Handle
	completions int
	result      string
	index       uint64
	err         error

	consistency  raft.Consistency
	began, ended time.Duration
	seenAtStart  raft.Index // the client's Seen index when the call began
	resultIndex  int        // the log index that a query's result reflects
}

type event struct {
	at     time.Duration
	number uint64
	do     func()
}

type eventHeap []event

func (h eventHeap) Len() int { return len(h) }
func (h eventHeap) Less(i, j int) bool {
	return cmp.Or(cmp.Compare(h[i].at, h[j].at), cmp.Compare(h[i].number, h[j].number)) < 0
}
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *eventHeap) Push(e any)   { *h = append(*h, e.(event)) }
func (h *eventHeap) Pop() any {
	e := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return e
}

func newModel(seed uint64, f modelFaults) *model {
	m := &model{
		random: rand.New(rand.NewPCG(seed, 1)), faults: f, sessionBytesMax: f.resultBytesMax, leader: 1, servers: 3, sessions: map[uint64]*modelSession{},
		executed: map[string]int{}, results: map[string]string{}, indexes: map[string]uint64{}, conns: map[ConnID]*modelConn{},
	}
	core, err := NewCore(Options{
		Addresses: []string{"s1", "s2", "s3"}, Seed: seed, Sessionless: f.sessionless, ReadFrom: f.readFrom(),
		OutstandingMax: f.outstandingMax, OutstandingBytesMax: f.outstandingBytesMax, ResponseBytesMax: f.responseBytesMax,
	})
	if err != nil {
		panic(err)
	}
	m.core = core
	return m
}

func (m *model) chance(p float64) bool { return m.random.Float64() < p }

func (m *model) randomDelay() time.Duration {
	return time.Duration(m.random.Int64N(int64(3 * time.Millisecond)))
}

func (m *model) scheduleAt(t time.Duration, do func()) {
	m.lastEventNumber++
	heap.Push(&m.events, event{at: max(t, m.now), number: m.lastEventNumber, do: do})
}

func (m *model) scheduleAfter(d time.Duration, do func()) { m.scheduleAt(m.now+d, do) }

// run advances virtual time to until, and runs all events before that time.
func (m *model) run(until time.Duration) {
	for {
		next := until
		if len(m.events) > 0 {
			next = min(next, m.events[0].at)
		}
		deadline := m.core.Deadline()
		if min(deadline, next) >= until {
			m.now = until
			return
		}
		if deadline < next {
			m.now = max(m.now, deadline)
			m.addTrace("tick")
			m.core.Tick(m.now)
			m.performActions()
			if again := m.core.Deadline(); again <= deadline {
				panic(fmt.Sprintf("a tick at %v wants another one at %v", m.now, again))
			}
			continue
		}
		e := heap.Pop(&m.events).(event)
		m.now = max(m.now, e.at)
		e.do()
	}
}

func (m *model) addTrace(format string, args ...any) {
	fmt.Fprintf(&m.trace, "%v ", m.now)
	fmt.Fprintf(&m.trace, format, args...)
	m.trace.WriteByte('\n')
}

// start starts a call, and may schedule its cancellation.
func (m *model) start(op Op, size int, consistency ...raft.Consistency) *modelCall {
	k := &modelCall{op: op, command: fmt.Sprintf("%d:%s", len(m.calls), strings.Repeat("x", size)), began: m.now, seenAtStart: m.core.Seen()}
	for _, c := range consistency {
		k.consistency = c
	}
	m.calls = append(m.calls, k)
	m.addTrace("start %d %s %v", op, k.command, k.consistency)
	lent, blocks := &LoanCall{Body: []byte(k.command), Tag: k, Handle: &k.handle}, op == OpPropose && m.faults.blocking > 0 && m.chance(m.faults.blocking)
	if blocks && m.core.options.fitsLoan(lent.Body) && m.core.loans.take(lent) {
		m.proposeUnderLoan(lent)
	} else {
		k.handle = m.core.Start(m.now, op, lent.Body, k, consistency...)
		if blocks {
			m.core.LendSessionOf(k.handle)
		}
	}
	m.performActions()
	if m.chance(m.faults.cancel) {
		m.scheduleAfter(time.Duration(m.random.Int64N(int64(400*time.Millisecond))), func() {
			m.addTrace("cancel %s", k.command)
			if k.completions == 0 {
				m.core.Recall(lent.loan)
			}
			m.core.Cancel(m.now, k.handle, context.DeadlineExceeded)
			m.performActions()
		})
	}
	return k
}

// performActions performs the actions that the core has requested.
func (m *model) performActions() {
	a := m.core.Actions()
	for _, id := range a.Hangups {
		m.addTrace("hang up %d", id)
		if conn := m.conns[id]; conn != nil {
			if conn.open && m.frozenUntil[conn.server] > m.now {
				m.frozenHangups++
			}
			conn.open = false
		}
	}
	for _, d := range a.Dials {
		m.dial(d)
	}
	for _, id := range a.Writable {
		m.deliverRequests(id)
	}
	for _, h := range a.Handovers {
		m.handOver(h)
	}
	m.mostSessions = max(m.mostSessions, len(m.core.sessions))
	for _, d := range a.Dones {
		k := d.Tag.(*modelCall)
		k.completions++
		k.result, k.err, k.ended = string(d.Result), d.Err, m.now
		k.index = d.Index
		if k.op == OpQuery && d.Err == nil {
			m.recordQueryIndex(k)
		}
		m.addTrace("done %s %q %v", k.command, d.Result, d.Err)
	}
}

func (m *model) dial(d Dial) {
	server, _ := strconv.Atoi(d.Address[1:])
	m.addTrace("dial %d %s", d.Conn, d.Address)
	conn := &modelConn{id: d.Conn, server: server, lent: map[uint32]*LoanCall{}}
	m.conns[d.Conn] = conn
	m.scheduleAfter(m.dialTime[server]+m.randomDelay(), func() {
		if m.chance(m.faults.connectionLoss) {
			m.core.Disconnected(m.now, conn.id, errors.New("connection refused"))
		} else {
			conn.open = true
			if server == m.faults.localServer {
				m.core.MarkLocal(conn.id, nil)
			}
			m.core.Connected(m.now, conn.id)
		}
		m.performActions()
	})
}

func (m *model) breakConnection(conn *modelConn) {
	if !conn.open {
		return
	}
	conn.open = false
	m.scheduleAfter(m.randomDelay(), func() {
		m.addTrace("cut %d", conn.id)
		m.core.Disconnected(m.now, conn.id, errors.New("connection reset"))
		m.performActions()
	})
}

// deliverRequests takes the core's output for a connection and delivers the requests in order, with random delays.
func (m *model) deliverRequests(id ConnID) {
	raw := m.core.TakeOutput(id, nil)
	conn := m.conns[id]
	m.addTrace("write %d %x", id, raw)
	r := wire.NewClientReader(bytes.NewReader(raw), 1<<20, true)
	for len(raw) > 0 {
		message, err := r.Buffered()
		if err != nil {
			panic(err)
		}
		if message == nil {
			if r.Fill() != nil {
				break
			}
			continue
		}
		if string(message) == wire.SpareMark {
			continue
		}
		request, _, err := wire.ParseClientRequest(r.Keep(message))
		if err != nil {
			panic(err)
		}
		conn.lastRequestAt = max(conn.lastRequestAt, m.now+m.randomDelay(), m.frozenUntil[conn.server])
		m.runWhenUnfrozen(conn, conn.lastRequestAt, func() {
			switch {
			case !conn.open: // the request is lost with its connection
			case m.chance(m.faults.connectionLoss):
				m.breakConnection(conn)
			default:
				m.serve(conn, request)
			}
		})
	}
}

// handOver passes a proposal to the local server. It can overtake requests on the connection, and outlive the connection.
func (m *model) handOver(h Handover) {
	p, conn := h.Proposal, m.conns[h.Conn]
	m.handovers++
	m.addTrace("hand over %d %s", h.Conn, p.Command)
	m.runWhenUnfrozen(conn, m.now, func() {
		m.serve(conn, wire.ClientRequest{
			ID: h.ID, Method: wire.MethodPropose, Session: p.Session, Sequence: p.Sequence, Floor: p.Floor, Body: p.Command, Indexed: true,
		})
	})
}

func (m *model) proposeUnderLoan(k *LoanCall) {
	conn := m.conns[k.loan.link.id]
	id := uint32(1<<31 + len(conn.lent))
	conn.lent[id] = k
	m.handOver(Handover{Conn: conn.id, ID: id, Proposal: wire.LocalProposal{Session: k.loan.session.id, Sequence: k.sequence, Floor: k.floor, Command: k.Body}})
}

// finishUnderLoan does what a blocked caller does with its response, and reports whether that has ended the call.
func (m *model) finishUnderLoan(lent *LoanCall, r *wire.ClientResponse) bool {
	if index, result, err := r.ClientIndexed(); r.Err == nil && err == nil && m.core.loans.finish(lent, index) {
		k := lent.Tag.(*modelCall)
		k.completions, k.result, k.ended = k.completions+1, string(result), m.now
		m.loanSuccesses++
		m.lostSeen = m.lostSeen || m.core.Seen() < index
		return true
	}
	m.loanRecalls++
	m.core.Recall(lent.loan)
	r.ID = lent.requestID
	return false
}

// respond delivers a response after a random delay, unless the connection has been closed by then.
func (m *model) respond(conn *modelConn, raw []byte) {
	if m.chance(m.faults.connectionLoss) {
		m.breakConnection(conn)
	}
	r, err := wire.ParseClientResponse(raw)
	if err != nil {
		panic(err)
	}
	conn.lastResponseAt = max(conn.lastResponseAt, m.now+m.randomDelay(), m.frozenUntil[conn.server])
	m.runWhenUnfrozen(conn, conn.lastResponseAt, func() {
		if lent := conn.lent[r.ID]; conn.open && (lent == nil || !m.finishUnderLoan(lent, &r)) {
			m.addTrace("receive %d %x", conn.id, raw)
			m.core.Received(m.now, conn.id, &r)
			m.performActions()
		}
	})
}

// runWhenUnfrozen runs do at time t, or when the server resumes if it is frozen then. Events keep their order.
func (m *model) runWhenUnfrozen(conn *modelConn, t time.Duration, do func()) {
	m.scheduleAt(t, func() {
		if until := m.frozenUntil[conn.server]; until > m.now {
			m.runWhenUnfrozen(conn, until, do)
			return
		}
		do()
	})
}

func (m *model) refuse(conn *modelConn, id uint32, err error) {
	m.respond(conn, wire.AppendClientError(nil, id, err))
}

func (m *model) hello(server int) wire.ClientHello {
	hello := wire.ClientHello{
		Version: 1, Cluster: bytes.Repeat([]byte{7}, 16), Server: uint64(server), CommandBytesMax: 1000,
		Feed: true,
	}
	if server == m.faults.smallServer {
		hello.CommandBytesMax = 50
	}
	return m.announceSpares(hello)
}

func (m *model) serve(conn *modelConn, r wire.ClientRequest) {
	if m.faults.onlyLeaderHosts && conn.server != m.leader && r.Method != wire.MethodHello && r.Method != wire.MethodPing {
		m.refuse(conn, r.ID, wire.ErrNoGroup)
		return
	}
	switch r.Method {
	case wire.MethodHello:
		raw, err := wire.AppendClientValue(nil, r.ID, m.hello(conn.server))
		if err != nil {
			panic(err)
		}
		m.respond(conn, raw)
		return
	case wire.MethodBarrier:
		if !m.refuseIfLagging(conn, r) {
			m.answerBarrier(conn, r)
		}
		return
	case wire.MethodPing, wire.MethodSessionClose:
		delete(m.sessions, r.Session)
		m.respond(conn, wire.AppendClientTrue(nil, r.ID))
		return
	}
	switch {
	case conn.replaced && r.Consistency.Level != raft.Stale:
		m.scheduleAfter(m.faults.leaderWait, func() { m.refuse(conn, r.ID, wire.ErrNoLeader) })
	case m.refuseIfLagging(conn, r):
	case m.chance(m.faults.busy):
		m.refuse(conn, r.ID, wire.ErrBusy)
	case r.Method == wire.MethodQuery && (r.Any || r.Consistency.Level == raft.Stale):
		m.scheduleAfter(m.randomDelay(), func() { m.respond(conn, m.read(conn.server, r)) })
	case m.leader == 0:
		m.refuse(conn, r.ID, wire.ErrNoLeader)
	case m.leader != conn.server && m.chance(0.5):
		m.refuse(conn, r.ID, &wire.NotLeaderError{Leader: raft.ServerID(m.leader), Address: fmt.Sprintf("s%d", m.leader)})
	case m.leader != conn.server:
		m.refuse(conn, r.ID, &wire.NotLeaderError{Leader: raft.ServerID(m.leader)})
	case r.Method == wire.MethodPropose && m.faults.diskFull > 0 && m.chance(m.faults.diskFull):
		m.refuse(conn, r.ID, wire.ErrDiskFull)
	case r.Method != wire.MethodQuery && m.chance(m.faults.lateExecution):
		// The leader steps down with the entry in its log. The client receives ErrUnknown, and the entry is executed
		// much later or never.
		m.refuse(conn, r.ID, fmt.Errorf("%w: leadership was lost", wire.ErrUnknown))
		if m.chance(0.5) {
			m.scheduleAfter(100*m.randomDelay(), func() { m.apply(r) })
		}
	default:
		m.scheduleAfter(m.randomDelay(), func() {
			var answer []byte
			if r.Method == wire.MethodQuery {
				m.log.applied[conn.server] = m.log.index
				answer = m.read(conn.server, r)
			} else {
				answer = m.apply(r)
			}
			if !m.chance(m.faults.responseLoss) {
				m.respond(conn, answer)
			} else {
				m.breakConnection(conn)
			}
		})
	}
}

// refuseIfLagging reports whether the server is a lagging follower and has refused the request for that reason.
func (m *model) refuseIfLagging(conn *modelConn, r wire.ClientRequest) bool {
	switch {
	case conn.server != m.laggingServer || conn.server == m.leader:
		return false
	case m.faults.laggingAnswersBusy:
		m.refuse(conn, r.ID, wire.ErrBusy)
	case r.Method == wire.MethodQuery && (r.Any || r.Consistency.Level == raft.Stale):
		m.refuse(conn, r.ID, wire.ErrBehind)
	default:
		return false
	}
	m.laggingRefusals++
	return true
}

// answerBarrier responds to the client's leadership probe.
func (m *model) answerBarrier(conn *modelConn, r wire.ClientRequest) {
	switch {
	case conn.replaced:
		m.scheduleAfter(m.faults.leaderWait, func() { m.refuse(conn, r.ID, wire.ErrNoLeader) })
	case m.leader == conn.server:
		m.respond(conn, wire.AppendClientTrue(nil, r.ID))
	case m.leader == 0:
		m.refuse(conn, r.ID, wire.ErrNoLeader)
	default:
		m.refuse(conn, r.ID, &wire.NotLeaderError{Leader: raft.ServerID(m.leader), Address: fmt.Sprintf("s%d", m.leader)})
	}
}

// apply executes a request as the replicated state machine would, and returns the response.
func (m *model) apply(r wire.ClientRequest) []byte {
	refused := func(err error) []byte { return wire.AppendClientError(nil, r.ID, err) }
	switch r.Method {
	case wire.MethodSessionOpen:
		m.sessionsOpened++
		id := m.sessionsOpened
		if m.faults.finalized {
			id += wire.SessionIDMin
		}
		m.sessions[id] = &modelSession{results: map[uint64]string{}}
		return wire.AppendClientSession(nil, r.ID, wire.ClientSession{Session: id, ExpiryNanos: int64(20 * time.Second), Window: m.faults.window})
	case wire.MethodSessionKeep:
		if m.sessions[r.Session] == nil {
			return refused(wire.ErrSessionExpired)
		}
		return wire.AppendClientTrue(nil, r.ID)
	}
	if r.Session == 0 {
		result := m.execute(string(r.Body))
		return m.reply(r, m.log.add(m.now), result)
	}
	s := m.sessions[r.Session]
	if s == nil {
		return refused(wire.ErrSessionExpired)
	}
	m.maxSequenceSpread = max(m.maxSequenceSpread, int(r.Sequence-r.Floor))
	s.floor = max(s.floor, r.Floor)
	for sequence := range s.results {
		if sequence < s.floor {
			delete(s.results, sequence)
		}
	}
	if r.Sequence < s.floor || r.Sequence >= s.floor+wire.SequenceWindow {
		return refused(wire.ErrSequence)
	}
	result, known := s.results[r.Sequence]
	if !known && m.sessionBytesMax > 0 && s.bytes() >= m.sessionBytesMax {
		return refused(wire.ErrSequence)
	}
	if !known {
		result = m.execute(string(r.Body))
		s.results[r.Sequence] = result
	}
	index := m.log.add(m.now)
	if known {
		if !m.faults.finalized { // The session has only the result.
			return wire.AppendClientInexact(nil, r.ID, index, []byte(result))
		}
		index = raft.Index(m.indexes[string(r.Body)])
	}
	return m.reply(r, index, result)
}

func (m *model) execute(command string) string {
	m.executed[command]++
	result := fmt.Sprintf("result %d of %s", len(m.executed), command)
	m.results[command], m.indexes[command] = result, uint64(m.log.index+1)
	m.addTrace("execute %s", command)
	return result
}

// injectFaults may change the leader, freeze a server, make a follower lag, or expire sessions.
func (m *model) injectFaults() {
	if m.chance(m.faults.leaderChange) {
		m.leader = m.random.IntN(m.servers + 1)
		m.addTrace("leader %d", m.leader)
	}
	if m.chance(m.faults.freeze) {
		m.freeze(1+m.random.IntN(m.servers), time.Duration(m.random.Int64N(int64(4*time.Second))))
	}
	if m.chance(m.faults.followerLag) {
		m.laggingServer = 1 + m.random.IntN(m.servers)
		m.addTrace("server %d is far behind", m.laggingServer)
	}
	if m.chance(m.faults.sessionExpiry) {
		for _, id := range sortedKeys(m.sessions) {
			if m.chance(0.7) {
				m.addTrace("expire %d", id)
				delete(m.sessions, id)
			}
		}
	}
	m.log.advanceServers(m.random)
}

// freeze pauses a server for d. If that server is the leader, the others elect a new one.
func (m *model) freeze(server int, d time.Duration) {
	m.frozenUntil[server] = m.now + d
	m.addTrace("server %d stands still for %v", server, d)
	if server != m.leader {
		return
	}
	m.scheduleAfter(300*time.Millisecond+100*m.randomDelay(), func() {
		if m.leader == server && m.frozenUntil[server] > m.now {
			m.leader = 1 + server%m.servers
			m.addTrace("leader %d", m.leader)
		}
	})
}

func sortedKeys(s map[uint64]*modelSession) (keys []uint64) {
	for id := range s {
		keys = append(keys, id)
	}
	slices.Sort(keys)
	return keys
}

// modelLog records when each entry was executed and how far each server has applied the log. That is enough to check
// reads.
type modelLog struct {
	index   int
	times   []time.Duration // times[i] is when entry i+1 was executed
	applied [4]int          // by server
}

func (l *modelLog) add(now time.Duration) raft.Index {
	l.index++
	l.times = append(l.times, now)
	return raft.Index(l.index)
}

// indexAt returns the last entry that had been executed before t.
func (l *modelLog) indexAt(t time.Duration) int {
	n := l.index
	for n > 0 && l.times[n-1] >= t {
		n--
	}
	return n
}

// advanceServers lets each server apply a random part of its backlog.
func (l *modelLog) advanceServers(random *rand.Rand) {
	for k := range l.applied {
		if behind := l.index - l.applied[k]; behind > 0 && random.IntN(4) == 0 {
			l.applied[k] += random.IntN(behind + 1)
		}
	}
}

func (f modelFaults) readFrom() ReadFrom {
	if f.readAny {
		return ReadAny
	}
	return ReadLeader
}

func (m *model) drawConsistency() raft.Consistency {
	c := raft.Consistency{Level: raft.Level(m.random.IntN(4))}
	if c.Level == raft.Bounded {
		if m.chance(0.5) {
			c.MaxAge = time.Duration(1 + m.random.Int64N(int64(30*time.Millisecond)))
		}
		if c.MaxAge == 0 || m.chance(0.3) {
			// the highest possible value is an entry that does not exist yet
			c.MinIndex = 1 + raft.Index(m.random.IntN(m.log.index+1))
		}
	}
	return c
}

// read answers a query from one server's applied state. A server that is too far behind catches up or refuses.
func (m *model) read(server int, r wire.ClientRequest) []byte {
	least, c := 0, r.Consistency
	switch c.Level {
	case raft.Linearizable, raft.Lease:
		if m.leader == 0 {
			return wire.AppendClientError(nil, r.ID, wire.ErrNoLeader)
		}
		least = m.log.index
	case raft.Bounded:
		least = int(c.MinIndex)
		if c.MaxAge > 0 {
			least = max(least, m.log.indexAt(m.now-c.MaxAge))
		}
	}
	applied := &m.log.applied[server]
	if *applied < least {
		if least > m.log.index || m.chance(m.faults.staysBehind) {
			return wire.AppendClientError(nil, r.ID, wire.ErrBehind)
		}
		*applied = least
	}
	return m.reply(r, raft.Index(*applied), fmt.Sprintf("answer to %s at %d", r.Body, *applied))
}

// reply encodes a result with its index.
func (m *model) reply(r wire.ClientRequest, index raft.Index, result string) []byte {
	return wire.AppendClientIndexed(nil, r.ID, index, []byte(result))
}

// recordQueryIndex parses the log index that a query's result reflects.
func (m *model) recordQueryIndex(k *modelCall) {
	var body string
	if _, err := fmt.Sscanf(k.result, "answer to %s at %d", &body, &k.resultIndex); err != nil {
		panic(fmt.Sprintf("%q: %v", k.result, err))
	}
}

// checkRead checks that a query's result is as recent as its consistency level requires.
func (m *model) checkRead(t require.TestingT, k *modelCall) {
	least := 0
	switch c := k.consistency; c.Level {
	case raft.Linearizable, raft.Lease:
		least = m.log.indexAt(k.began)
	case raft.Bounded:
		least = max(int(k.seenAtStart), int(c.MinIndex))
		if c.MaxAge > 0 {
			least = max(least, m.log.indexAt(k.began-c.MaxAge))
		}
	}
	require.GreaterOrEqual(t, k.resultIndex, least, "%s: %v", k.command, k.consistency)
}

package clientcore

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// helloID and pingID are the ids of a socket's own requests. The groups' requests use higher ids.
	helloID, pingID = 1, 2
	// outstandingDefault is the assumed limit on requests in flight, if the server reports no limit.
	outstandingDefault = 2048
	// smallBodyBytes is the size up to which a request body may be sent even if the socket is at its byte limit.
	smallBodyBytes = 512
	// suspectAfter is how long a socket's ping may stay unanswered, beyond the usual round-trip time, before all groups on
	// it look for other servers.
	suspectAfter = 2 * pingTimeout
)

// socket is the connection to a server that all groups share. It sends hello and pings on their behalf.
type socket struct {
	mux        *Multiplexer
	id         ConnID
	address    string
	openedAt   time.Duration
	hello      *wire.ClientHello // the server's response to hello; nil until it arrives
	output     []byte
	accepted   bool // the dial has made progress
	isLocal    bool // see link.isLocal
	isOutsider bool // the server was not a member at its latest response to hello

	lost    error // why the connection has ended
	refused bool  // the server refused hello, and the lost field holds the reason
	lostAt  time.Duration

	heardAt, pingedAt time.Duration
	roundTrip         time.Duration // see link.roundTrip
	pinging           bool          // a ping has no answer yet
	suspect           bool          // the response to a ping is overdue
	listeners         []listener    // links that are waiting for any data from the server

	lastID  uint32
	pending map[uint32]sentRequest
	shares  map[raft.GroupID]*share
	blocked []*share // groups that are waiting for capacity on this socket, oldest first
	// requests and bytes measure the requests in flight, which count towards the server's limits. They include the requests
	// of cancelled calls.
	requests, bytes, requestsMax int
}

// share tracks one group's channels and requests in flight on a socket.
type share struct {
	socket          *socket
	group           *GroupCore
	channels        int
	requests, bytes int
	isBlocked       bool
	wantedBytes     int // the size of the request that is blocked
}

// channel carries one link of a group's core over a shared socket.
type channel struct {
	*share
	id     ConnID // the link's id in its core
	closed bool
	waits  map[uint32]uint32 // for pending queries and wait requests: maps the core's request id to the socket's
}

// listener is a link that waits to become ready, or for the answer to a ping.
type listener struct {
	channel *channel
	isPing  bool
	id      uint32
}

type sentRequest struct {
	channel *channel
	id      uint32 // the request id that the core assigned
	isWait  bool
	bytes   int
}

// socketTo returns the socket for an address, and dials if necessary. A failure is remembered for BackoffMin, so that
// thousands of groups do not dial a dead server without a pause.
func (m *Multiplexer) socketTo(address string) *socket {
	if s := m.sockets[address]; s != nil && (s.lost == nil || m.now < s.lostAt+m.options.BackoffMin) {
		return s
	}
	m.lastConnID++
	s := &socket{
		mux: m, id: m.lastConnID, address: address, openedAt: m.now, heardAt: m.now, lastID: pingID,
		pending: make(map[uint32]sentRequest), shares: make(map[raft.GroupID]*share),
	}
	m.sockets[address], m.byConn[s.id] = s, s
	m.actions.Dials = append(m.actions.Dials, Dial{Conn: s.id, Address: address})
	m.scheduleCheck()
	return s
}

// openChannel handles a core's dial action by opening a channel on the shared socket for that address.
func (m *Multiplexer) openChannel(g *GroupCore, d Dial) {
	s := m.socketTo(d.Address)
	if s.lost != nil {
		s.reportLoss(g, d.Conn)
		return
	}
	use := s.shares[g.id]
	if use == nil || use.group != g {
		use = &share{socket: s, group: g}
		s.shares[g.id] = use
	}
	use.channels++
	ch := &channel{share: use, id: d.Conn}
	g.channels = append(g.channels, ch)
	if s.hello == nil || s.suspect {
		s.listeners = append(s.listeners, listener{channel: ch})
		return
	}
	g.touch().attach(m.now, ch)
}

// close ends a channel and cancels its queries, which the server would otherwise keep until the socket closes.
func (ch *channel) close() {
	for _, id := range slices.Sorted(maps.Values(ch.waits)) {
		ch.socket.write(&wire.ClientRequest{Notification: true, Method: wire.MethodWaitCancel, WaitID: id})
	}
	ch.closed, ch.waits = true, nil
	ch.group.channels = slices.DeleteFunc(ch.group.channels, func(o *channel) bool { return o == ch })
	ch.channels--
	ch.dropIfUnused()
}

func (use *share) dropIfUnused() {
	if s := use.socket; use.channels == 0 && use.requests == 0 && s.shares[use.group.id] == use {
		delete(s.shares, use.group.id)
	}
}

// write sends a core's request, replacing its id with one that is unique on the socket.
func (ch *channel) write(r *wire.ClientRequest, tag any) {
	s := ch.socket
	switch r.Method {
	case wire.MethodPing:
		s.listeners = append(s.listeners, listener{channel: ch, isPing: true, id: r.ID})
		s.ping()
		return
	case wire.MethodWaitCancel:
		id := ch.waits[r.WaitID]
		delete(ch.waits, r.WaitID)
		r.WaitID = id
		s.write(r)
		return
	}
	s.wake()
	sent := sentRequest{channel: ch, id: r.ID, isWait: r.Method == wire.MethodWait, bytes: len(r.Body)}
	r.ID = s.newRequestID()
	s.pending[r.ID] = sent
	if !sent.isWait {
		ch.count(1, sent.bytes)
	}
	if sent.isWait || r.Method == wire.MethodQuery {
		if ch.waits == nil {
			ch.waits = make(map[uint32]uint32)
		}
		ch.waits[sent.id] = r.ID
	}
	if s.isLocal && r.Method == wire.MethodPropose {
		s.mux.actions.Handovers = append(s.mux.actions.Handovers, newHandover(s.id, r, tag))
		return
	}
	s.write(r)
}

func (s *socket) newRequestID() uint32 {
	for s.lastID++; s.lastID <= pingID || s.pending[s.lastID].channel != nil; s.lastID++ {
	}
	return s.lastID
}

func (use *share) count(requests, bytes int) {
	use.requests, use.bytes = use.requests+requests, use.bytes+bytes
	use.socket.requests, use.socket.bytes = use.socket.requests+requests, use.socket.bytes+bytes
}

func (s *socket) write(r *wire.ClientRequest) {
	if s.lost != nil {
		return
	}
	if len(s.output) == 0 {
		s.mux.actions.Writable = append(s.mux.actions.Writable, s.id)
	}
	s.output = wire.AppendClientRequest(s.output, r)
}

func (s *socket) sendHello() {
	s.write(&wire.ClientRequest{ID: helloID, Method: wire.MethodHello, Version: wire.ClientVersion, Cluster: s.mux.cluster})
}

func (s *socket) ping() {
	if !s.pinging {
		s.wake()
		s.pinging, s.pingedAt = true, s.mux.now
		s.write(&wire.ClientRequest{ID: pingID, Method: wire.MethodPing})
	}
}

// wake starts the timeout checks of a socket that was idle. The idle time does not count towards a timeout.
func (s *socket) wake() {
	if len(s.pending) == 0 && !s.pinging {
		s.heardAt, s.pingedAt = s.mux.now, s.mux.now
		s.mux.scheduleCheck()
	}
}

// fits reports whether the group may send a request. At its limits the server stops reading, which would block all groups and the
// pings. So the socket stays below those limits. To keep stalled groups from taking all capacity, a group gets only a fraction of
// the free capacity, and a quarter of the request limit is reserved for groups with no request in flight.
func (use *share) fits(bytes int) bool {
	s := use.socket
	free, freeBytes := s.requestsMax-s.requests, s.mux.options.OutstandingBytesMax-s.bytes
	if use.requests == 0 {
		return free > 0 && (freeBytes > 0 || bytes <= smallBodyBytes)
	}
	return 4*use.requests < free-s.requestsMax/4 && (use.bytes+bytes <= freeBytes || bytes == 0)
}

// admit is like fits, but if it returns false, it queues the group. The group's core gets a tick once the request fits.
func (use *share) admit(bytes int) bool {
	s := use.socket
	// While responses are being delivered, reserve the freed capacity for the blocked groups, in order. The group that
	// freed it must queue too.
	if s.lost == nil && (s.mux.reading != s || len(s.blocked) == 0) && use.fits(bytes) {
		return true
	}
	use.wantedBytes = bytes
	if !use.isBlocked {
		use.isBlocked, s.blocked = true, append(s.blocked, use)
	}
	return false
}

// unblock wakes the blocked groups whose next request now fits within the socket's limits.
func (s *socket) unblock() {
	count, kept, i := len(s.blocked), 0, 0
	for ; i < count && s.requests < s.requestsMax && s.lost == nil; i++ {
		switch use := s.blocked[i]; {
		case use.channels == 0:
			use.isBlocked = false
		case use.fits(use.wantedBytes):
			use.isBlocked = false
			use.group.touch().Tick(s.mux.now) // this may block the group again, at the end of the list
		default:
			s.blocked[kept] = use
			kept++
		}
	}
	s.blocked = slices.Delete(s.blocked, kept, i)
}

// MarkLocal is like Core.MarkLocal.
func (m *Multiplexer) MarkLocal(conn ConnID, _ any) {
	if s := m.byConn[conn]; s != nil {
		s.isLocal = true
	}
}

// Connected is like Core.Connected.
func (m *Multiplexer) Connected(now time.Duration, conn ConnID) {
	m.BeginEvent(now)
	if s := m.byConn[conn]; s != nil {
		s.heardAt, s.pingedAt = m.now, m.now // hello is the first ping
		s.accepted = true
		s.sendHello()
	}
}

// Disconnected is like Core.Disconnected.
func (m *Multiplexer) Disconnected(now time.Duration, conn ConnID, why error) {
	m.BeginEvent(now)
	if m.byConn[conn] != nil {
		m.byConn[conn].lose(why)
	}
}

// TakeOutput is like Core.TakeOutput.
func (m *Multiplexer) TakeOutput(conn ConnID, spare []byte) (out []byte) {
	if s := m.byConn[conn]; s != nil && len(s.output) > 0 {
		out, s.output = s.output, spare[:0]
	}
	return out
}

// Heard is like Core.Heard.
func (m *Multiplexer) Heard(now time.Duration, conn ConnID) {
	m.BeginEvent(now)
	s := m.byConn[conn]
	if s == nil {
		return
	}
	if s.pinging && s.heardAt <= s.pingedAt {
		s.roundTrip = max(s.roundTrip, m.now-s.pingedAt)
	}
	s.heardAt, s.accepted = m.now, true
	if s.hello != nil {
		m.reading, s.suspect = s, false
		s.answerListeners()
	}
}

func (s *socket) answerListeners() {
	listeners := s.listeners
	s.listeners = nil
	for _, l := range listeners {
		switch ch := l.channel; {
		case ch.closed:
		case l.isPing:
			ch.group.touch().Received(s.mux.now, ch.id, &wire.ClientResponse{ID: l.id})
		default:
			ch.group.touch().attach(s.mux.now, ch)
		}
	}
}

// Received is like Core.Received. The caller must have called Heard in the same event.
func (m *Multiplexer) Received(now time.Duration, conn ConnID, r *wire.ClientResponse) {
	m.BeginEvent(now)
	switch s := m.byConn[conn]; {
	case s == nil || m.closed:
	case r.Notification:
		s.lose(cmp.Or(r.Err, wire.ErrMalformed))
	case r.ID == helloID:
		s.handleHello(r)
	case r.ID == pingID:
		s.pinging, s.roundTrip = false, lowerRoundTrip(s.roundTrip, m.now-s.pingedAt)
	default:
		s.deliver(r)
	}
}

func (s *socket) deliver(r *wire.ClientResponse) {
	sent, ok := s.pending[r.ID]
	if !ok {
		return
	}
	delete(s.pending, r.ID)
	ch := sent.channel
	delete(ch.waits, sent.id)
	if !sent.isWait {
		ch.count(-1, -sent.bytes)
	}
	if ch.closed {
		ch.dropIfUnused()
		return
	}
	r.ID = sent.id
	ch.group.touch().Received(s.mux.now, ch.id, r)
}

func (s *socket) handleHello(r *wire.ClientResponse) {
	m, hello, why := s.mux, new(wire.ClientHello), r.Err
	if why == nil {
		why = checkHello(r, hello, &m.cluster)
	}
	if why != nil {
		s.refused = s.hello == nil && !errors.Is(why, errInvalidHello)
		s.lose(why)
		return
	}
	if why := m.directory.guard.Check(hello); why != nil { // As in Core.handleHello, this is no permanent refusal.
		s.lose(why)
		return
	}
	m.directory.noteHello(s.address, hello)
	wasOutsider := s.isOutsider
	if s.isOutsider = isOutsider(hello); !s.isOutsider {
		m.searchDials = 0
	} else if s.hello != nil && !wasOutsider {
		m.searchMember()
	}
	if s.hello == nil {
		// Stay one request below the server's limit, because at the limit the server stops reading, even pings.
		s.hello, s.heardAt, s.requestsMax = hello, m.now, max(1, cmp.Or(hello.OutstandingMax, outstandingDefault)-1)
		s.roundTrip = m.now - s.pingedAt
		delete(m.handshakeTimeouts, s.address)
		s.answerListeners()
	}
	m.directory.guard.Refresh(s.hello, hello)
}

// lose closes a socket, and ends all links on it.
func (s *socket) lose(why error) {
	m := s.mux
	s.lost, s.lostAt = why, m.now
	delete(m.byConn, s.id)
	m.actions.Hangups = append(m.actions.Hangups, s.id)
	m.scheduleCheck()
	if s.hello == nil {
		m.directory.noteFailure(s.address)
	} else {
		delete(m.sockets, s.address)
		if m.now-s.openedAt >= refreshIntervalMin {
			m.searchMember()
		}
	}
	for _, use := range s.shares {
		for _, ch := range slices.Clone(use.group.channels) {
			if ch.share == use {
				ch.close()
				s.reportLoss(use.group, ch.id)
			}
		}
	}
}

func (s *socket) reportLoss(g *GroupCore, link ConnID) {
	if s.refused {
		g.touch().refuseLink(s.mux.now, link, s.lost)
	} else {
		g.touch().Disconnected(s.mux.now, link, s.lost)
	}
}

func (m *Multiplexer) scheduleCheck() {
	m.checkAt = min(m.checkAt, m.now+max(time.Millisecond, min(pingIntervalMin/2, m.options.SilenceMax/6)))
}

// checkSockets pings silent servers and closes sockets that have timed out. It runs periodically while a socket waits
// for its server. The cores' own pings cover only calls in flight, not waiting queries or cancelled calls.
func (m *Multiplexer) checkSockets() {
	m.checkAt = Never
	for address, s := range m.sockets {
		switch o := &m.options; {
		case s.lost != nil && m.now >= s.lostAt+o.BackoffMin:
			delete(m.sockets, address)
			continue
		case s.lost != nil:
		case s.hello == nil && m.now >= s.heardAt+o.DialTimeout*o.handshakeFactor(m.handshakeTimeouts[address]) && s.accepted:
			m.handshakeTimeouts[address]++
			s.lose(errDialTimeout)
		case s.hello == nil && m.now >= s.heardAt+o.DialTimeout && !s.accepted:
			s.lose(errDialTimeout)
		case s.hello == nil:
		case s.pinging && m.now >= max(s.heardAt+remote.SilenceLimit(o.SilenceMax, s.roundTrip), s.pingedAt+o.SilenceMax/3):
			s.lose(errServerSilent)
		case s.pinging && !s.suspect && m.now >= max(s.heardAt, s.pingedAt)+suspectAfter+min(2*s.roundTrip, o.SilenceMax/3):
			s.suspect = true
			for _, use := range s.shares {
				use.group.touch().pingLinks(m.now, use)
			}
		case !s.pinging && len(s.pending) == 0:
			continue
		case m.now >= s.pingedAt+min(pingIntervalMax, o.SilenceMax/3):
			s.ping()
		}
		m.scheduleCheck()
	}
}

// KeepRefreshing starts the periodic requests for the member list, unless they have begun.
func (m *Multiplexer) KeepRefreshing() {
	if m.refreshAt == Never {
		m.searchDials, m.refreshAt = len(m.directory.All()), m.now+refreshIntervalMin
	}
}

// refreshSoon brings the next request for the member list forward, because a group may need an address that the client
// lacks.
func (m *Multiplexer) refreshSoon() {
	m.refreshAt = min(m.refreshAt, max(m.now, m.refreshedAt+dialStagger))
}

// searchMember is like Core.searchMember.
func (m *Multiplexer) searchMember() {
	m.searchDials, m.refreshInterval = len(m.directory.All()), 0
	m.refreshSoon()
}

// refreshMembers requests the member list from one server, as a core does for its one group.
func (m *Multiplexer) refreshMembers() {
	m.refreshInterval = min(max(2*m.refreshInterval, refreshIntervalMin), refreshIntervalMax)
	m.refreshedAt, m.refreshAt = m.now, m.now+m.refreshInterval/2+time.Duration(m.random.Int64N(int64(m.refreshInterval/2)))
	open := slices.DeleteFunc(slices.Sorted(maps.Keys(m.sockets)), func(address string) bool {
		return m.sockets[address].hello == nil || m.sockets[address].isOutsider
	})
	if len(open) == 0 {
		if m.searchDials > 0 {
			m.searchDials, m.refreshInterval = m.searchDials-1, 0
			m.refreshSoon()
		}
		all := m.directory.All()
		m.refreshDials++
		next := m.socketTo(all[m.refreshDials%len(all)])
		if next.hello == nil {
			return
		}
		open = append(open, next.address) // Ask the outsider, which may have been added again.
	}
	s := m.sockets[open[m.random.IntN(len(open))]]
	s.sendHello()
	s.ping() // this finds a connection that has died while it was idle
}

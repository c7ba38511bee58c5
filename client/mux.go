package client

import (
	"container/heap"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// multiplexer runs one core for each group that is in use, and carries all their links over one socket for each server. Like a
// core, it performs no I/O and is not safe for concurrent use. The caller must call Actions to finish processing an event.
type multiplexer struct {
	options coreOptions // with defaults applied
	random  *rand.Rand
	now     time.Duration
	closed  bool
	cluster raft.ClusterID
	// lookUp starts a catalog lookup for a group that its known servers have failed to serve. It must not block.
	lookUp func(*groupCore)

	groups map[raft.GroupID]*groupCore
	sets   map[raft.GroupID]*Shards // by the id of the set
	shards map[raft.GroupID]shardAt // the set and the shard number of each shard's group
	timers groupHeap
	dirty  []*groupCore // groups whose cores have handled events and may have actions to collect
	dials  []dial       // a buffer for collect

	directory  *directory
	sockets    map[string]*socket
	byConn     map[connID]*socket
	lastConnID connID
	reading    *socket       // the socket whose responses the current event delivers
	checkAt    time.Duration // when checkSockets must run

	handshakeTimeouts map[string]int // as in route, for each address since it last answered

	refreshAt, refreshedAt, refreshInterval time.Duration // the schedule for refreshing the member list
	refreshDials                            int           // counts the dials for the member list, which take the addresses in turn
	searchDials                             int           // see core.searchDials

	actions      actions
	actionsTaken bool
}

// groupCore is the multiplexer's state for one group.
type groupCore struct {
	mux      *multiplexer
	id       raft.GroupID
	client   *Client
	core     *core // nil until the first call
	channels []*channel
	isDirty  bool
	wakeAt   time.Duration // time of the next tick; the constant never if not in multiplexer.timers
	heapAt   int

	servers          []raft.ServerID // the shard's servers according to the shard map, preferred leader first; nil if unknown
	directoryVersion uint64          // directory.version when the core's addresses were computed; 0 forces an update
	failedRounds     int             // rounds over the core's addresses since the last success
	searchesAll      bool            // the shard map's servers lack the group, so the core tries every server
	doubted          bool            // requests have failed, so followRoutes must look for other servers
	missing          error           // the latest ErrNoGroup from all servers; kept until lookUp has checked the catalog
	missingFor       uint64          // arrival number of the last call started before the refusals recorded in missing

	ended     error      // why no call can succeed any more
	successor *groupCore // the group that replaces this one after the shard was recovered
}

func newMultiplexer(o coreOptions, d *directory) *multiplexer {
	o = o.withDefaults()
	o.noMemberRefresh = true
	return &multiplexer{
		options: o, random: rand.New(rand.NewPCG(o.Seed, 0x67726f757073)), cluster: o.Cluster, directory: d,
		groups: make(map[raft.GroupID]*groupCore), sets: make(map[raft.GroupID]*Shards), shards: make(map[raft.GroupID]shardAt),
		sockets: make(map[string]*socket), byConn: make(map[connID]*socket), checkAt: never, refreshAt: never,
		handshakeTimeouts: make(map[string]int),
	}
}

// group returns the state of a group, which it creates if necessary.
func (m *multiplexer) group(id raft.GroupID) *groupCore {
	g := m.groups[id]
	if g == nil {
		g = &groupCore{mux: m, id: id, wakeAt: never}
		if at, ok := m.shards[id]; ok {
			g.servers = at.set.routes[at.number].Servers
		}
		m.groups[id] = g
	}
	return g
}

func (m *multiplexer) beginEvent(now time.Duration) {
	m.now = max(m.now, now)
	if m.actionsTaken {
		m.actionsTaken = false
		m.actions.clear()
	}
}

// touch returns the group's core, which it creates if necessary, and marks the group so that its actions are collected.
func (g *groupCore) touch() *core {
	m := g.mux
	if g.core == nil {
		o := m.options
		o.Group, o.Seed, o.Addresses, o.ByID = g.id, m.random.Uint64(), m.directory.configured[:1], nil
		g.core = newValidCore(o)
		g.core.options.ByID, g.core.shared = m.options.ByID, g
		g.core.guard = m.directory.guard
		g.updateAddresses()
		g.chooseFirstServers()
	}
	if !g.isDirty {
		g.isDirty = true
		m.dirty = append(m.dirty, g)
	}
	return g.core
}

// isShard reports whether the group appears in a shard map that the client has loaded.
func (g *groupCore) isShard() bool { return g.mux.shards[g.id].set != nil }

// current returns the group that has taken over this group's calls, or the group itself.
func (g *groupCore) current() *groupCore {
	for g.successor != nil {
		g = g.successor
	}
	return g
}

// Start is like core.Start.
func (g *groupCore) Start(now time.Duration, op Op, body []byte, tag any, consistency ...Consistency) Handle {
	m := g.mux
	m.beginEvent(now)
	if op.followsShard() {
		g = g.current()
	}
	if why := g.refusal(); why != nil {
		m.actions.Dones = append(m.actions.Dones, done{Tag: tag, Err: why})
		return Handle{}
	}
	m.refreshInterval, m.refreshAt = refreshIntervalMin, min(m.refreshAt, m.now+refreshIntervalMin)
	c := g.touch()
	if op == OpPropose {
		c.dropAgedSessions(m.now)
	}
	h := c.Start(m.now, op, body, tag, consistency...)
	h.group = g
	if c.usesAllMembers && !m.directory.usesAllMembers.Load() {
		m.directory.usesAllMembers.Store(true)
	}
	return h
}

func (g *groupCore) refusal() error {
	if g.mux.closed {
		return ErrClosed
	}
	return g.ended
}

// Cancel is like core.Cancel.
func (g *groupCore) Cancel(now time.Duration, h Handle, cause error) {
	g.mux.beginEvent(now)
	if g = g.current(); g.refusal() == nil {
		g.touch().Cancel(g.mux.now, h, cause)
	}
}

// end fails the pending calls and all later ones. If successor is not nil, it takes over the calls that cannot have had
// an effect.
func (g *groupCore) end(why error, successor *groupCore) {
	if g.ended != nil {
		return
	}
	g.ended, g.successor = why, successor
	if g.core == nil {
		return
	}
	c := g.touch()
	c.beginEvent(g.mux.now)
	if successor != nil {
		c.moveCallsTo(successor.touch())
		successor.core.Tick(g.mux.now)
	}
	c.failAllCalls(why)
	c.closed, c.links = true, nil
	for len(g.channels) > 0 {
		g.channels[0].close()
	}
}

// Tick implements engine.
func (m *multiplexer) Tick(now time.Duration) {
	m.beginEvent(now)
	if m.closed {
		return
	}
	for len(m.timers) > 0 && m.timers[0].wakeAt <= m.now {
		heap.Pop(&m.timers).(*groupCore).touch().Tick(m.now)
	}
	if m.now >= m.checkAt {
		m.checkSockets()
	}
	if m.now >= m.refreshAt {
		m.refreshMembers()
	}
}

// Deadline implements engine.
func (m *multiplexer) Deadline() time.Duration {
	d := min(m.checkAt, m.refreshAt)
	if len(m.timers) > 0 {
		d = min(d, m.timers[0].wakeAt)
	}
	return d
}

// Close implements engine.
func (m *multiplexer) Close(now time.Duration) {
	m.beginEvent(now)
	m.closed = true
	for _, g := range m.groups {
		if g.core != nil {
			g.touch().Close(m.now)
		}
	}
}

// Actions implements engine.
func (m *multiplexer) Actions() *actions {
	m.beginEvent(m.now)
	for len(m.dirty) > 0 || m.reading != nil {
		for i := 0; i < len(m.dirty); i++ { // collect may add groups
			m.collect(m.dirty[i])
		}
		m.dirty = m.dirty[:0]
		if s := m.reading; s != nil {
			m.reading = nil
			s.unblock()
		}
	}
	m.actionsTaken = true
	return &m.actions
}

// collect performs the actions of a group's core.
func (m *multiplexer) collect(g *groupCore) {
	g.isDirty = false
	c := g.core
	a := c.Actions()
	m.actions.Dones = append(m.actions.Dones, a.Dones...)
	if c.closed {
		return
	}
	for i := len(g.channels) - 1; i >= 0 && len(a.Hangups) > 0; i-- {
		if slices.Contains(a.Hangups, g.channels[i].id) {
			g.channels[i].close()
		}
	}
	m.dials = append(m.dials[:0], a.Dials...) // copy them, because the core's next event overwrites its actions
	if len(a.Dones) > 0 {
		c.restIfIdle()
	}
	g.followRoutes()
	for _, d := range m.dials {
		if c.findLink(d.Conn) != nil {
			m.openChannel(g, d)
		}
	}
	// As in Client.performActions, a timer only moves to an earlier time.
	if d := c.Deadline(); d < g.wakeAt && g.wakeAt == never {
		g.wakeAt = d
		heap.Push(&m.timers, g)
	} else if d < g.wakeAt {
		g.wakeAt = d
		heap.Fix(&m.timers, g.heapAt)
	}
}

// followRoutes updates the core's addresses after a success, a failed round or a change of the directory. If the
// servers have not served the group, it also requests a new member list and, if needed, a lookup in the catalog.
func (g *groupCore) followRoutes() {
	m, c := g.mux, g.core
	if (g.failedRounds > 0 || g.searchesAll) && c.leaderRoute.failures+c.readRoute.failures == 0 {
		g.failedRounds, g.searchesAll, g.directoryVersion = 0, false, 0
	}
	if g.directoryVersion != m.directory.version.Load() {
		g.updateAddresses()
	}
	if g.doubted {
		g.doubted = false
		m.refreshSoon()
		if g.isShard() || g.missing != nil {
			m.lookUp(g)
		}
	}
}

// noteFailure is called for each failure on a route. After a full round of failures, it makes followRoutes look for
// other servers.
func (g *groupCore) noteFailure(r *route) {
	if r.failures%len(g.core.addresses) == 0 {
		g.failedRounds++
		g.doubted, g.directoryVersion = true, 0
	}
}

// noteRefusal records a server's permanent refusal. It returns true if the calls must continue anyway, because only the
// catalog knows whether the group exists. all means that every address has refused, and calls is the arrival number of
// the last call before those refusals.
func (g *groupCore) noteRefusal(why error, all bool, calls uint64) bool {
	if g.id < catalog.Group || wire.CodeOf(why) != wire.CodeNoGroup {
		return false
	}
	g.doubted = true
	if all {
		g.searchesAll, g.directoryVersion = true, 0
	}
	if all && !g.isShard() {
		g.missing, g.missingFor = why, calls
	}
	return true
}

// updateAddresses gives the core the servers to try. For a shard these are only the servers in the shard map, so that the
// client does not try a hundred servers during an election. After each failed round it includes one other server, because
// the map may be stale.
func (g *groupCore) updateAddresses() {
	d := g.mux.directory
	g.directoryVersion = d.version.Load()
	all := d.all()
	addresses := d.candidates(g.servers)
	if len(addresses) == 0 || g.searchesAll {
		addresses = all
	} else if g.failedRounds > 0 {
		addresses = appendNew(addresses, all[g.failedRounds%len(all)])
	}
	g.core.setAddresses(addresses)
}

// chooseFirstServers picks the first server to try for each route that has no active link.
func (g *groupCore) chooseFirstServers() {
	c := g.core
	for _, r := range c.routes() {
		switch {
		case r.active != nil:
			continue
		case g.servers == nil:
			r.addressIndex = c.random.IntN(min(len(c.addresses), len(g.mux.directory.configured)))
		case r.anyServer:
			r.addressIndex = c.random.IntN(min(len(c.addresses), len(g.servers)))
		default:
			r.addressIndex = 0
		}
		r.target = c.addresses[r.addressIndex]
	}
}

// setServers updates the group's servers from a new shard map.
func (g *groupCore) setServers(servers []raft.ServerID) {
	if slices.Equal(g.servers, servers) {
		return
	}
	g.servers, g.searchesAll, g.missing = servers, false, nil
	if g.core != nil {
		g.updateAddresses()
		g.chooseFirstServers()
	}
}

// groupHeap orders groups by the time of their next tick.
type groupHeap []*groupCore

func (h groupHeap) Len() int           { return len(h) }
func (h groupHeap) Less(i, j int) bool { return h[i].wakeAt < h[j].wakeAt }

func (h groupHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapAt, h[j].heapAt = i, j
}

func (h *groupHeap) Push(x any) {
	g := x.(*groupCore)
	g.heapAt, *h = len(*h), append(*h, g)
}

func (h *groupHeap) Pop() any {
	last := len(*h) - 1
	g := (*h)[last]
	(*h)[last], *h, g.wakeAt = nil, (*h)[:last], never
	return g
}

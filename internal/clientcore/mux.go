package clientcore

import (
	"container/heap"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Multiplexer runs one core for each group that is in use, and carries all their links over one socket for each server. Like a
// core, it performs no I/O and is not safe for concurrent use. The caller must call Actions to finish processing an event.
type Multiplexer struct {
	options Options // with defaults applied
	random  *rand.Rand
	now     time.Duration
	closed  bool
	cluster raft.ClusterID
	lookUp  func(*GroupCore)

	groups map[raft.GroupID]*GroupCore
	shards map[raft.GroupID][]raft.ServerID // the servers of each shard's group, according to the shard maps
	timers groupHeap
	dirty  []*GroupCore // groups whose cores have handled events and may have actions to collect
	dials  []Dial       // a buffer for collect

	directory  *Directory
	sockets    map[string]*socket
	byConn     map[ConnID]*socket
	lastConnID ConnID
	reading    *socket       // the socket whose responses the current event delivers
	checkAt    time.Duration // when checkSockets must run

	handshakeTimeouts map[string]int // as in route, for each address since it last answered

	refreshAt, refreshedAt, refreshInterval time.Duration // the schedule for refreshing the member list
	refreshDials                            int           // counts the dials for the member list, which take the addresses in turn
	searchDials                             int           // see Core.searchDials

	actions      Actions
	actionsTaken bool
}

// GroupCore is the multiplexer's state for one group.
type GroupCore struct {
	// Client belongs to the caller, who stores its own object for the group here.
	Client any

	mux      *Multiplexer
	id       raft.GroupID
	core     *Core // nil until the first call
	channels []*channel
	isDirty  bool
	wakeAt   time.Duration // time of the next tick; the constant Never if not in Multiplexer.timers
	heapAt   int

	servers          []raft.ServerID // the shard's servers according to the shard map, preferred leader first; nil if unknown
	directoryVersion uint64          // Directory.version when the core's addresses were computed; 0 forces an update
	failedRounds     int             // rounds over the core's addresses since the last success
	searchesAll      bool            // the shard map's servers lack the group, so the core tries every server
	doubted          bool            // requests have failed, so followRoutes must look for other servers
	missing          error           // the latest ErrNoGroup from all servers; kept until lookUp has checked the catalog
	missingFor       uint64          // arrival number of the last call started before the refusals recorded in missing

	ended     error      // why no call can succeed any more
	successor *GroupCore // the group that replaces this one after the shard was recovered
}

// NewMultiplexer returns a multiplexer without groups. It calls lookUp for a group that its known servers have failed to
// serve. lookUp must start a lookup in the catalog, and must not block.
func NewMultiplexer(o Options, d *Directory, lookUp func(*GroupCore)) *Multiplexer {
	o = o.withDefaults()
	o.noMemberRefresh = true
	return &Multiplexer{
		options: o, random: rand.New(rand.NewPCG(o.Seed, 0x67726f757073)), cluster: o.Cluster, directory: d, lookUp: lookUp,
		groups: make(map[raft.GroupID]*GroupCore), shards: make(map[raft.GroupID][]raft.ServerID),
		sockets: make(map[string]*socket), byConn: make(map[ConnID]*socket), checkAt: Never, refreshAt: Never,
		handshakeTimeouts: make(map[string]int),
	}
}

// Group returns the state of a group, which it creates if necessary.
func (m *Multiplexer) Group(id raft.GroupID) *GroupCore {
	g := m.groups[id]
	if g == nil {
		g = &GroupCore{mux: m, id: id, wakeAt: Never, servers: m.shards[id]}
		m.groups[id] = g
	}
	return g
}

// BeginEvent advances the clock and clears the previous event's actions. Call it before the methods that change the
// multiplexer but take no time, such as SetShard.
func (m *Multiplexer) BeginEvent(now time.Duration) {
	m.now = max(m.now, now)
	if m.actionsTaken {
		m.actionsTaken = false
		m.actions.clear()
	}
}

// touch returns the group's core, which it creates if necessary, and marks the group so that its actions are collected.
func (g *GroupCore) touch() *Core {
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

// current returns the group that has taken over this group's calls, or the group itself.
func (g *GroupCore) current() *GroupCore {
	for g.successor != nil {
		g = g.successor
	}
	return g
}

// Start is like Core.Start.
func (g *GroupCore) Start(now time.Duration, op Op, body []byte, tag any, consistency ...raft.Consistency) Handle {
	m := g.mux
	m.BeginEvent(now)
	if op.followsShard() {
		g = g.current()
	}
	if why := g.refusal(); why != nil {
		m.actions.Dones = append(m.actions.Dones, Done{Tag: tag, Err: why})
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

// Seen is like Core.Seen, for the group that now has this group's calls.
func (g *GroupCore) Seen() raft.Index {
	if c := g.current().core; c != nil {
		return c.Seen()
	}
	return 0
}

// CommandBytesMax is like Core.CommandBytesMax.
func (g *GroupCore) CommandBytesMax() int {
	if g.core == nil {
		return 0
	}
	return g.core.CommandBytesMax()
}

func (g *GroupCore) refusal() error {
	if g.mux.closed {
		return wire.ErrClosed
	}
	return g.ended
}

// Cancel is like Core.Cancel, for a call that GroupCore.Start has begun.
func (m *Multiplexer) Cancel(now time.Duration, h Handle, cause error) {
	m.BeginEvent(now)
	if g := h.group.current(); g.refusal() == nil {
		g.touch().Cancel(m.now, h, cause)
	}
}

// end fails the pending calls and all later ones. If successor is not nil, it takes over the calls that cannot have had
// an effect.
func (g *GroupCore) end(why error, successor *GroupCore) {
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

// Tick is like Core.Tick.
func (m *Multiplexer) Tick(now time.Duration) {
	m.BeginEvent(now)
	if m.closed {
		return
	}
	for len(m.timers) > 0 && m.timers[0].wakeAt <= m.now {
		heap.Pop(&m.timers).(*GroupCore).touch().Tick(m.now)
	}
	if m.now >= m.checkAt {
		m.checkSockets()
	}
	if m.now >= m.refreshAt {
		m.refreshMembers()
	}
}

// Deadline is like Core.Deadline.
func (m *Multiplexer) Deadline() time.Duration {
	d := min(m.checkAt, m.refreshAt)
	if len(m.timers) > 0 {
		d = min(d, m.timers[0].wakeAt)
	}
	return d
}

// Close is like Core.Close.
func (m *Multiplexer) Close(now time.Duration) {
	m.BeginEvent(now)
	m.closed = true
	for _, g := range m.groups {
		if g.core != nil {
			g.touch().Close(m.now)
		}
	}
}

// Actions is like Core.Actions.
func (m *Multiplexer) Actions() *Actions {
	m.BeginEvent(m.now)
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
func (m *Multiplexer) collect(g *GroupCore) {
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
	if d := c.Deadline(); d < g.wakeAt && g.wakeAt == Never {
		g.wakeAt = d
		heap.Push(&m.timers, g)
	} else if d < g.wakeAt {
		g.wakeAt = d
		heap.Fix(&m.timers, g.heapAt)
	}
}

// followRoutes updates the core's addresses after a success, a failed round or a change of the directory. If the
// servers have not served the group, it also requests a new member list and, if needed, a lookup in the catalog.
func (g *GroupCore) followRoutes() {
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
		if g.IsShard() || g.missing != nil {
			m.lookUp(g)
		}
	}
}

// noteFailure is called for each failure on a route. After a full round of failures, it makes followRoutes look for
// other servers.
func (g *GroupCore) noteFailure(r *route) {
	if r.failures%len(g.core.addresses) == 0 {
		g.failedRounds++
		g.doubted, g.directoryVersion = true, 0
	}
}

// noteRefusal records a server's permanent refusal. It returns true if the calls must continue anyway, because only the
// catalog knows whether the group exists. all means that every address has refused, and calls is the arrival number of
// the last call before those refusals.
func (g *GroupCore) noteRefusal(why error, all bool, calls uint64) bool {
	if g.id < catalog.Group || wire.CodeOf(why) != wire.CodeNoGroup {
		return false
	}
	g.doubted = true
	if all {
		g.searchesAll, g.directoryVersion = true, 0
	}
	if all && !g.IsShard() {
		g.missing, g.missingFor = why, calls
	}
	return true
}

// updateAddresses gives the core the servers to try. For a shard these are only the servers in the shard map, so that the
// client does not try a hundred servers during an election. After each failed round it includes one other server, because
// the map may be stale.
func (g *GroupCore) updateAddresses() {
	d := g.mux.directory
	g.directoryVersion = d.version.Load()
	all := d.All()
	addresses := d.Candidates(g.servers)
	if len(addresses) == 0 || g.searchesAll {
		addresses = all
	} else if g.failedRounds > 0 {
		addresses = AppendNew(addresses, all[g.failedRounds%len(all)])
	}
	g.core.setAddresses(addresses)
}

// chooseFirstServers picks the first server to try for each route that has no active link.
func (g *GroupCore) chooseFirstServers() {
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
func (g *GroupCore) setServers(servers []raft.ServerID) {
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
type groupHeap []*GroupCore

func (h groupHeap) Len() int           { return len(h) }
func (h groupHeap) Less(i, j int) bool { return h[i].wakeAt < h[j].wakeAt }

func (h groupHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapAt, h[j].heapAt = i, j
}

func (h *groupHeap) Push(x any) {
	g := x.(*GroupCore)
	g.heapAt, *h = len(*h), append(*h, g)
}

func (h *groupHeap) Pop() any {
	last := len(*h) - 1
	g := (*h)[last]
	(*h)[last], *h, g.wakeAt = nil, (*h)[:last], Never
	return g
}

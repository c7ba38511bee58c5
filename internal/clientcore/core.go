package clientcore

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// DefaultSilenceMax is the default of Options.SilenceMax.
const DefaultSilenceMax = 3 * time.Second

// Core implements the client's protocol logic without goroutines, clocks or sockets, so that a simulator can drive it.
//
// The caller reports events with Start, Cancel, Connected, Disconnected, Received, Heard, Tick and Close. Each of these methods
// takes the current time, and never moves the core's clock backwards. The caller then calls Actions and performs the returned
// actions. The same events and seed always produce the same actions. No method blocks. A core is not safe for concurrent use.
type Core struct {
	options    Options
	random     *rand.Rand
	now        time.Duration
	lastPumpAt time.Duration // when sendPending last ran; Deadline ignores the retry times that had passed by then
	closed     bool
	shared     *GroupCore // this group's state in the multiplexer; nil unless a multiplexer runs this core

	lastCallNumber         uint64
	freeCalls              callList
	queuedProposals        callList // proposals that have no sequence number yet
	proposalBytes          int      // total body size of the proposals that were sent and have not completed
	proposalsOutsideWindow int      // in-flight proposals that have no session, or whose session has ended
	resendCount            int      // the number of proposals in state callAwaitingResend

	sessions        []*session // oldest first
	sessionExpiry   time.Duration
	loans           loans
	noLoanBefore    time.Duration
	sessionOpening  bool
	noRenewalBefore time.Duration // no session needs a keep-alive before this time; see keepAliveAt
	extraSessionAt  time.Duration // before this time, the client opens a session only if it has none
	sessionAt       time.Duration // before this time, it opens none at all; see pauseAfterUnusedSession
	unusedSessions  int           // the sessions in a row that have ended before their first command

	directory         *Directory // the list of the Client that runs this core directly, or nil
	directoryVersion  uint64     // Directory.version when followDirectory last read it
	addresses         []string   // all known server addresses, in the order in which they were added
	configuredCount   int        // how many entries at the start of addresses come from the options
	usesAllMembers    bool       // the client also uses addresses that servers report; see enableDiscoveryFor
	deferredAddresses []string   // reported addresses that are held back until usesAllMembers is set
	addressByID       map[raft.ServerID]string
	// maps a configured address to the different address that the cluster reports for that server
	movedAddresses  map[string]string
	failedAt        map[string]time.Duration // when each unreachable address last failed
	refreshDue      time.Duration            // when to request the member list again
	refreshInterval time.Duration            // the delay that scheduleRefresh uses next
	searchDials     int                      // how many more failed dials are followed by another at once; see searchMember
	refreshPending  bool                     // a request for the member list is in flight
	cluster         raft.ClusterID
	seenIndex       raft.Index // the highest log index reported in any response
	history         historyState
	guard           *remote.HistoryGuard // the directory's guard; nil unless a Client runs this core

	lastConnID  ConnID
	links       []*link // open connections and pending dials, oldest first
	leaderRoute route   // carries all calls, except for queries with ReadAny
	readRoute   route   // carries queries to any server; used only with ReadAny
	spares      spares

	actions      Actions
	actionsTaken bool // Actions has returned the current actions, so the next event clears them
}

// Options are the settings of a Core. A zero field takes its default.
type Options struct {
	// Group is the Raft group to which all calls are sent. Default: raft.DefaultGroup.
	Group raft.GroupID
	// Cluster is the expected cluster id. If it is zero, the core adopts the id of the first server that responds.
	Cluster raft.ClusterID
	// Addresses lists server addresses. At least one address is required, either here or in ByID.
	Addresses []string
	// ByID maps server ids to client addresses. Use it for servers whose client address differs from their peer address
	// (the address for Raft traffic).
	ByID map[raft.ServerID]string
	// ReadFrom selects the servers that answer queries. Default: ReadLeader.
	ReadFrom ReadFrom
	// Sessionless disables the client session. Without a session, proposals that are in flight when the connection is
	// lost fail with ErrUnknown instead of being retried.
	Sessionless bool
	// OutstandingMax limits the number of calls in flight; further calls wait. Queries and proposals are counted
	// separately. Default: 4096. With sessions, the limit for proposals is rounded up to a multiple of 256, and is at most
	// 4096: the client opens one session per 256 proposals. The limit for proposals is 256 until the group is finalized.
	OutstandingMax int
	// OutstandingBytesMax limits the total size of the proposals in flight. Default: 12 MiB.
	OutstandingBytesMax int
	// ResponseBytesMax limits the size of an encoded result. A call with a larger result fails with ErrResultTooLarge.
	// Default: no limit.
	ResponseBytesMax int
	// DialTimeout limits each step of connecting to a server: the dial, the TLS handshake of config.ClientDial, and the
	// wait for the first response. Default: 3 s. If neither this nor SilenceMax is set, the steps after the dial get up to
	// 12 s once they have timed out, because the server may be busy with the handshakes of other clients.
	DialTimeout time.Duration
	// SilenceMax is how long a server may leave calls and pings unanswered before the client closes the connection. The
	// client starts trying other servers well before this timeout. A long request or result that keeps moving is not
	// silence. If round trips take over a quarter of this time, the client waits up to four times as long. Default: 3 s.
	SilenceMax time.Duration
	// BackoffMin and BackoffMax bound the delay between retries. The delay includes random jitter and grows while
	// all servers are tried without success. Default: 10 ms and 250 ms.
	BackoffMin, BackoffMax time.Duration
	// Seed determines all random choices.
	Seed uint64

	noMemberRefresh   bool // for tests: the core never requests the member list by itself
	extendsHandshakes bool // the program has set no timeout for a handshake; see handshakeFactor
}

// withDefaults returns o with defaults in place of its zero values.
func (o Options) withDefaults() Options {
	o.Group = cmp.Or(o.Group, raft.DefaultGroup)
	o.OutstandingMax = cmp.Or(o.OutstandingMax, 4096)
	o.OutstandingBytesMax = cmp.Or(o.OutstandingBytesMax, 12<<20)
	o.extendsHandshakes = o.extendsHandshakes || o.DialTimeout == 0 && o.SilenceMax == 0
	o.DialTimeout = cmp.Or(o.DialTimeout, 3*time.Second)
	o.SilenceMax = cmp.Or(o.SilenceMax, DefaultSilenceMax)
	o.BackoffMin = cmp.Or(o.BackoffMin, 10*time.Millisecond)
	o.BackoffMax = cmp.Or(o.BackoffMax, max(250*time.Millisecond, o.BackoffMin))
	return o
}

// handshakeFactor lengthens the timeouts of a connection that a server has accepted, after that many such connections have
// timed out. A crowd that abandons its handshakes and repeats them keeps the server too busy to finish any.
func (o *Options) handshakeFactor(timeouts int) time.Duration {
	if !o.extendsHandshakes {
		return 1
	}
	return 1 << min(timeouts, 2)
}

// Validate returns an error that names the first invalid setting. The message uses the field names of client.Options:
// "Servers" refers to Options.Addresses, and "Addresses" refers to Options.ByID.
func (o Options) Validate() error {
	if len(o.Addresses)+len(o.ByID) == 0 {
		return fmt.Errorf("client: Servers and Addresses are empty: specify at least one server")
	}
	for _, a := range o.Addresses {
		if a == "" {
			return fmt.Errorf("client: Servers contains an empty address")
		}
	}
	for id, a := range o.ByID {
		if id == 0 || a == "" {
			return fmt.Errorf("client: Addresses contains an invalid entry for server %d: %q", id, a)
		}
	}
	if o.ReadFrom > ReadAny {
		return fmt.Errorf("client: ReadFrom is %d; use ReadLeader or ReadAny", o.ReadFrom)
	}
	o = o.withDefaults()
	if o.OutstandingMax < 1 || o.OutstandingBytesMax < 1 || o.DialTimeout < 1 || o.SilenceMax < 1 || o.BackoffMin < 1 {
		return fmt.Errorf("client: OutstandingMax (%d), OutstandingBytesMax (%d), DialTimeout (%v), SilenceMax (%v) and BackoffMin (%v) must be positive",
			o.OutstandingMax, o.OutstandingBytesMax, o.DialTimeout, o.SilenceMax, o.BackoffMin)
	}
	if o.BackoffMax < o.BackoffMin {
		return fmt.Errorf("client: BackoffMax (%v) must be at least BackoffMin (%v)", o.BackoffMax, o.BackoffMin)
	}
	return nil
}

// NewCore returns a core that has no connections yet. It fails only if Options.Validate fails.
func NewCore(o Options) (*Core, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	return newValidCore(o), nil
}

func newValidCore(o Options) *Core {
	o = o.withDefaults()
	c := &Core{
		options: o, random: rand.New(rand.NewPCG(o.Seed, 0x6f61726c6f636b)), cluster: o.Cluster,
		addressByID:    make(map[raft.ServerID]string),
		movedAddresses: make(map[string]string), failedAt: make(map[string]time.Duration), refreshDue: Never, refreshInterval: refreshIntervalMin,
	}
	c.configuredCount = addressesMax // keeps addAddress from evicting one configured address for another
	for _, a := range o.Addresses {
		c.addAddress(a)
	}
	for _, id := range slices.Sorted(maps.Keys(o.ByID)) {
		c.addAddress(o.ByID[id])
	}
	c.configuredCount = len(c.addresses)
	// The first server is chosen at random, so that clients with the same address list do not all connect to the same
	// one.
	c.leaderRoute.addressIndex = c.random.IntN(len(c.addresses))
	c.leaderRoute.target = c.addresses[c.leaderRoute.addressIndex]
	if o.ReadFrom == ReadAny {
		c.initReadRoute()
	}
	return c
}

// UseDirectory makes the core share its list of servers with the rest of a client. Call it before the first event.
func (c *Core) UseDirectory(d *Directory) { c.directory, c.guard = d, d.guard }

// Cluster returns the cluster's id, or zero if the options name none and no server has responded yet.
func (c *Core) Cluster() raft.ClusterID { return c.cluster }

// Addresses returns a copy of the addresses to which the core may send calls.
func (c *Core) Addresses() []string { return slices.Clone(c.addresses) }

// UsesAllMembers reports whether the core also uses the addresses that servers report, and keeps them up to date.
func (c *Core) UsesAllMembers() bool { return c.usesAllMembers }

// CommandBytesMax returns the largest limit for a command that a connected server has reported, or 0.
func (c *Core) CommandBytesMax() (limit int) {
	for _, l := range c.links {
		limit = max(limit, l.commandBytesMax)
	}
	return limit
}

// Start begins a call. When the call completes, possibly immediately, its result and tag appear in Actions.Dones. Do
// not modify body until then. The consistency argument applies only to OpQuery; pass at most one value.
func (c *Core) Start(now time.Duration, op Op, body []byte, tag any, consistency ...raft.Consistency) Handle {
	c.beginEvent(now)
	k := c.newCall(op)
	k.body, k.tag = body, tag
	h := Handle{call: k, generation: k.generation}
	var err error
	k.consistency, err = CheckConsistency(op, consistency)
	c.enableDiscoveryFor(k)
	c.followDirectory()
	c.shortenRefreshInterval()
	switch {
	case c.closed:
		c.completeCall(k, nil, wire.ErrClosed)
	case err != nil:
		c.completeCall(k, nil, err)
	case c.history.unreported != nil && (op == OpPropose || op.isQuery()):
		c.completeCall(k, nil, c.history.unreported)
		c.history.unreported = nil
	case op == OpPropose:
		k.state = callQueued
		c.queuedProposals.push(k)
	default:
		k.state = callQueued
		c.queueOf(k).push(k)
	}
	c.sendPending()
	return h
}

// Cancel fails a pending call with an error that matches the cause argument, which is typically ctx.Err(). The error
// also matches ErrUnknown if the call is a proposal that may have been sent. Its message includes the reason why the
// last attempt failed. Cancel does nothing if the call has already completed.
func (c *Core) Cancel(now time.Duration, h Handle, cause error) {
	c.beginEvent(now)
	k := h.call
	if k == nil || k.generation != h.generation || k.state == callFree {
		return
	}
	c.cancelWait(k)
	c.completeCall(k, nil, c.cancellationError(k, cause))
	c.sendPending()
}

// Tick advances the core's clock and handles expired timeouts. Call it at the time that Deadline returns.
func (c *Core) Tick(now time.Duration) {
	c.beginEvent(now)
	c.checkLinks()
	c.sendPending()
}

// Close fails all pending calls: with ErrUnknown if the command may have been executed, and with ErrClosed otherwise.
// It asks the server to close the sessions but does not wait for the response. Later calls fail with ErrClosed.
func (c *Core) Close(now time.Duration) {
	c.beginEvent(now)
	if c.closed {
		return
	}
	c.recallLoans()
	c.failAllCalls(wire.ErrClosed)
	if l := c.leaderRoute.active; l != nil && l.ready {
		for _, s := range c.sessions {
			c.sendForSession(l, opSessionClose, s.id)
		}
	}
	c.closed = true
}

// failAllCalls fails every pending call with why. Calls that may have taken effect also match ErrUnknown.
func (c *Core) failAllCalls(why error) {
	c.forEachCall(func(k *call) {
		if k.mayHaveHadEffect() {
			c.completeCall(k, nil, WithUnknownOutcome(why))
			return
		}
		c.completeCall(k, nil, why)
	})
}

// forEachCall visits the pending calls that have a caller. visit may remove its call from the core.
func (c *Core) forEachCall(visit func(*call)) {
	each := func(list *callList) {
		for k := list.first; k != nil; {
			after := k.next
			if !k.op.isInternal() {
				visit(k)
			}
			k = after
		}
	}
	for _, l := range c.links {
		each(&l.inFlight)
		each(&l.parked)
	}
	c.forEachResend(visit)
	each(&c.queuedProposals)
	for _, r := range c.routes() {
		each(&r.queued)
		each(&r.delayed)
	}
}

// Actions returns the work that has accumulated since the previous call to Actions. The caller must perform it.
func (c *Core) Actions() *Actions {
	c.clearTakenActions()
	c.actionsTaken = true
	return &c.actions
}

// clearTakenActions empties the actions if Actions has already returned them.
func (c *Core) clearTakenActions() {
	if c.actionsTaken {
		c.actionsTaken = false
		c.actions.clear()
	}
}

func (a *Actions) clear() {
	clear(a.Dones)
	clear(a.Handovers)
	a.Handovers = a.Handovers[:0]
	a.Hangups, a.Dials, a.Writable, a.Dones = a.Hangups[:0], a.Dials[:0], a.Writable[:0], a.Dones[:0]
}

// TakeOutput returns the bytes to write to a connection. The core takes ownership of the spare buffer and uses it for
// the next output. If there is nothing to write or conn is unknown, TakeOutput returns nil and does not retain spare.
func (c *Core) TakeOutput(conn ConnID, spare []byte) []byte {
	l := c.findLink(conn)
	if l == nil || len(l.output) == 0 {
		return nil
	}
	out := l.output
	l.output = spare[:0]
	return out
}

// beginEvent advances the clock and clears the previous event's actions. Every event method calls it first.
func (c *Core) beginEvent(now time.Duration) {
	c.now = max(c.now, now)
	c.takeOverSeen()
	c.clearTakenActions()
}

func (c *Core) newCall(op Op) *call {
	k := c.freeCalls.first
	if k == nil {
		k = new(call)
	} else {
		c.freeCalls.remove(k)
	}
	c.lastCallNumber++
	*k = call{op: op, arrivalNumber: c.lastCallNumber, generation: k.generation + 1}
	return k
}

// completeCall removes a call from all queues and from its session's window, reports its outcome, and recycles it.
func (c *Core) completeCall(k *call, result []byte, err error) {
	c.unlinkCall(k)
	k.leaveWindow()
	if !k.op.isInternal() {
		c.actions.Dones = append(c.actions.Dones, Done{Tag: k.tag, Result: result, Err: err, Index: k.resultIndex})
	}
	k.body, k.tag, k.link, k.lastError, k.state = nil, nil, nil, nil, callFree
	c.freeCalls.push(k)
}

// unlinkCall removes a call from its current list and updates the counters. A proposal keeps its sequence number.
func (c *Core) unlinkCall(k *call) {
	switch k.state {
	case callQueued:
		c.queueOf(k).remove(k)
	case callDelayed:
		c.routeOf(k).delayed.remove(k)
	case callParked:
		k.link.parked.remove(k)
		k.link.callsByID.remove(k)
	case callAwaitingResend:
		c.resendCount--
		c.proposalBytes -= len(k.body)
	case callInFlight:
		k.link.inFlight.remove(k)
		k.link.callsByID.remove(k)
		if k.op == OpPropose {
			c.proposalBytes -= len(k.body)
			if k.window == nil {
				c.proposalsOutsideWindow--
			}
		} else if !k.op.isInternal() {
			k.link.otherCallCount--
		}
	}
	k.state = callFree
}

func (c *Core) queueOf(k *call) *callList {
	if k.op == OpPropose {
		return &c.queuedProposals
	}
	return &c.routeOf(k).queued
}

// WithUnknownOutcome returns an error that matches both ErrUnknown and why, which may be nil.
func WithUnknownOutcome(why error) error {
	if why == nil {
		return wire.ErrUnknown
	}
	return fmt.Errorf("%w: %w", wire.ErrUnknown, why)
}

// ConnID identifies a connection. The core never uses an id twice.
type ConnID uint64

// Actions lists the work that the caller must perform for a core. Process the fields in the order in which they are
// declared. The contents are valid until the next event is reported to the core.
type Actions struct {
	// Hangups lists the connections to close and the dials to abort. The core ignores further events for them.
	Hangups []ConnID
	// Dials lists the connections to open. Report each outcome with Core.Connected or Core.Disconnected.
	Dials []Dial
	// Writable lists the connections with pending output, which Core.TakeOutput returns. A connection may be listed
	// again before you have taken its output.
	Writable []ConnID
	// Dones lists the calls that have completed. Each call is reported exactly once.
	Dones []Done

	// Handovers lists the proposals to pass directly to a server in this process (see MarkLocal). TakeOutput does not return them.
	Handovers []Handover
}

// Handover asks the caller to pass a proposal directly to a server in this process. The response goes to Core.Received.
type Handover struct {
	Conn     ConnID
	ID       uint32
	Proposal wire.LocalProposal
	Tag      any // the call's tag
}

func newHandover(conn ConnID, r *wire.ClientRequest, tag any) Handover {
	return Handover{Conn: conn, ID: r.ID, Tag: tag, Proposal: wire.LocalProposal{
		Group: r.Group, Session: r.Session, Sequence: r.Sequence, Floor: r.Floor, Command: r.Body,
	}}
}

// Dial asks the caller to open a connection to a server.
type Dial struct {
	Conn    ConnID
	Address string
}

// Done is the result of a call.
type Done struct {
	// Tag is the tag that Start was given.
	Tag any
	// Result is the result of a command or query, or the encoded response for any other operation. It aliases the
	// message passed to Core.Received, so copy it before you reuse the message's buffer.
	Result []byte
	Err    error
	// Index is the result's log index, as described at IndexedCompletion.
	Index uint64
}

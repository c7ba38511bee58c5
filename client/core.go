package client

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// core implements the client's protocol logic without goroutines, clocks or sockets, so that a simulator can drive it.
// Applications should use Client.
//
// The caller reports events with Start, Cancel, Connected, Disconnected, Received, Heard, Tick and Close. Each of these
// methods takes the current time, which must never decrease. The caller then calls Actions and performs the returned
// actions. The same events and seed always produce the same actions. No method blocks. A core is not safe for
// concurrent use.
type core struct {
	o      coreOptions
	random *rand.Rand
	now    time.Duration
	pumped time.Duration // when everything was last looked at that becomes possible with time
	closed bool

	numbers   uint64
	free      callList
	proposals callList // not yet in the window
	window    window
	bytes     int // of the bodies of proposals that have been sent and not completed
	stray     int // proposals in flight that are not in the window: outside a session, or of one that has ended

	session        uint64
	sessionExpiry  time.Duration
	sessionUsed    time.Duration // when the last request was sent that the group has surely executed
	sessionOpening bool
	sessionKeeping bool

	addresses []string // where servers may be, in order of learning
	given     int      // how many of them the options named
	roams     bool     // a call asked for more than what one server has: any member may lead to the answer
	named     []string // members that were named while none had
	byID      map[raft.ServerID]string
	moved     map[string]string        // where servers have said that one is whose address, the key, the options give
	failed    map[string]time.Duration // addresses that could not be reached, and when
	lookDue   time.Duration            // when to ask for the members again,
	lookPause time.Duration            // and how long after that the next time
	looking   bool                     // they were asked for
	cluster   raft.ClusterID
	seen      raft.Index // the highest that an answer has reflected

	conns connID
	links []*link // open ones; order of opening
	lead  route   // to the leader
	near  route   // to any server, for queries, with ReadAny

	actions actions
	done    bool // actions were taken: the next event clears them
}

// coreOptions are the settings of a core. A zero field takes its default.
type coreOptions struct {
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
	// separately. Default: 1024. With a session, the limit for proposals is 256, regardless of this setting.
	OutstandingMax int
	// OutstandingBytesMax limits the total size of the proposals in flight. Default: 12 MiB.
	OutstandingBytesMax int
	// ResponseBytesMax limits the size of an encoded result. A call with a larger result fails with ErrResultTooLarge.
	// Default: no limit.
	ResponseBytesMax int
	// DialTimeout is the time limit for connecting to a server and receiving its first response. Default: 3 s.
	DialTimeout time.Duration
	// SilenceMax is how long a server may leave calls and pings unanswered before the client closes the connection. The
	// client starts trying other servers well before this timeout. Default: 3 s.
	SilenceMax time.Duration
	// BackoffMin and BackoffMax bound the delay between retries. The delay includes random jitter and doubles each time
	// all servers have been tried without success. Default: 10 ms and 250 ms.
	BackoffMin, BackoffMax time.Duration
	// Seed determines all random choices.
	Seed uint64

	still bool // for tests: nothing happens by itself while there is no call
}

// withDefaults returns o with defaults in place of its zero values.
func (o coreOptions) withDefaults() coreOptions {
	orDefault(&o.Group, raft.DefaultGroup)
	orDefault(&o.OutstandingMax, 1024)
	orDefault(&o.OutstandingBytesMax, 12<<20)
	orDefault(&o.DialTimeout, 3*time.Second)
	orDefault(&o.SilenceMax, 3*time.Second)
	orDefault(&o.BackoffMin, 10*time.Millisecond)
	orDefault(&o.BackoffMax, max(250*time.Millisecond, o.BackoffMin))
	return o
}

func orDefault[T comparable](v *T, d T) {
	var zero T
	if *v == zero {
		*v = d
	}
}

// Validate returns an error that names the first invalid setting. The message uses the field names of [Options]:
// "Servers" refers to coreOptions.Addresses, and "Addresses" refers to coreOptions.ByID.
func (o coreOptions) Validate() error {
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

// newCore returns a core that has no connections yet. It fails only if coreOptions.Validate fails.
func newCore(o coreOptions) (*core, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o = o.withDefaults()
	c := &core{
		o: o, random: rand.New(rand.NewPCG(o.Seed, 0x6f61726c6f636b)), cluster: o.Cluster,
		byID:  make(map[raft.ServerID]string),
		moved: make(map[string]string), failed: make(map[string]time.Duration), lookDue: never, lookPause: lookMin,
	}
	c.window.reset()
	c.given = addressesMax // of those that are given, none takes another one's place
	for _, a := range o.Addresses {
		c.learn(a)
	}
	for _, id := range slices.Sorted(maps.Keys(o.ByID)) {
		c.learn(o.ByID[id])
	}
	c.given = len(c.addresses)
	// Many clients with one list should not all begin with the same server.
	c.lead.rotation = c.random.IntN(len(c.addresses))
	c.lead.target = c.addresses[c.lead.rotation]
	if o.ReadFrom == ReadAny {
		c.startNear()
	}
	return c, nil
}

// Start begins a call. When the call completes, possibly immediately, its result and tag appear in actions.Dones. Do
// not modify body until then. The consistency argument applies only to OpQuery; pass at most one value.
func (c *core) Start(now time.Duration, op Op, body []byte, tag any, consistency ...Consistency) Handle {
	c.turn(now)
	k := c.newCall(op)
	k.body, k.tag = body, tag
	h := Handle{call: k, life: k.life}
	var err error
	k.consistency, err = oneConsistency(op, consistency)
	c.wants(k)
	c.lookSoon()
	switch {
	case c.closed:
		c.finish(k, nil, ErrClosed)
	case err != nil:
		c.finish(k, nil, err)
	case op == OpPropose:
		k.state = callQueued
		c.proposals.push(k)
	default:
		k.state = callQueued
		c.listOf(k).push(k)
	}
	c.pump()
	return h
}

// Cancel fails a pending call with an error that matches the cause argument, which is typically ctx.Err(). The error
// also matches ErrUnknown if the call is a proposal that may have been sent. Its message includes the reason why the
// last attempt failed. Cancel does nothing if the call has already completed.
func (c *core) Cancel(now time.Duration, h Handle, cause error) {
	c.turn(now)
	k := h.call
	if k == nil || k.life != h.life || k.state == callFree {
		return
	}
	c.finish(k, nil, c.cancelled(k, cause))
	c.pump()
}

// Tick advances the core's clock and handles expired timeouts. Call it at the time that Deadline returns.
func (c *core) Tick(now time.Duration) {
	c.turn(now)
	c.checkLinks()
	c.pump()
}

// Close fails all pending calls: with ErrUnknown if the command may have been executed, and with ErrClosed otherwise.
// It asks the server to close the session but does not wait for the response. Later calls fail with ErrClosed.
func (c *core) Close(now time.Duration) {
	c.turn(now)
	if c.closed {
		return
	}
	c.endAll(ErrClosed)
	if c.session != 0 && c.lead.active != nil && c.lead.active.up {
		c.sendOwn(c.lead.active, opSessionClose)
	}
	c.closed = true
}

// endAll completes every call with why.
func (c *core) endAll(why error) {
	end := func(k *call) {
		if k.op.acts() && (k.maybe || k.state == callFlying) {
			c.finish(k, nil, unknown(why))
			return
		}
		c.finish(k, nil, why)
	}
	for _, l := range c.links {
		for k := l.flight.first; k != nil; {
			after := k.after
			if !k.op.own() {
				end(k)
			}
			k = after
		}
	}
	for s := c.window.floor; s < c.window.next; s++ {
		if k := c.window.at(s); k != nil {
			end(k)
		}
	}
	for c.proposals.first != nil {
		end(c.proposals.first)
	}
	for _, r := range c.routes() {
		for r.reads.first != nil {
			end(r.reads.first)
		}
		for r.resting.first != nil {
			end(r.resting.first)
		}
	}
}

// Actions returns the work that has accumulated since the previous call to Actions. The caller must perform it.
func (c *core) Actions() *actions {
	c.dropTaken()
	c.done = true
	return &c.actions
}

// dropTaken drops what was handed out.
func (c *core) dropTaken() {
	if c.done {
		c.done = false
		a := &c.actions
		clear(a.Dones)
		a.Hangups, a.Dials, a.Writable, a.Dones = a.Hangups[:0], a.Dials[:0], a.Writable[:0], a.Dones[:0]
	}
}

// TakeOutput returns the bytes to write to a connection. The core takes ownership of the spare buffer and uses it for
// the next output. If there is nothing to write or conn is unknown, TakeOutput returns nil and does not retain spare.
func (c *core) TakeOutput(conn connID, spare []byte) []byte {
	l := c.find(conn)
	if l == nil || len(l.out) == 0 {
		return nil
	}
	out := l.out
	l.out = spare[:0]
	return out
}

// turn begins an event.
func (c *core) turn(now time.Duration) {
	c.now = max(c.now, now)
	c.dropTaken()
}

func (c *core) newCall(op Op) *call {
	k := c.free.first
	if k == nil {
		k = new(call)
	} else {
		c.free.remove(k)
	}
	c.numbers++
	*k = call{op: op, number: c.numbers, life: k.life + 1}
	return k
}

// finish takes a call out of wherever it is and reports its end.
func (c *core) finish(k *call, result []byte, err error) {
	c.lift(k)
	if k.session != 0 && k.session == c.session && c.window.at(k.sequence) == k {
		c.window.drop(k)
	}
	if !k.op.own() {
		c.actions.Dones = append(c.actions.Dones, done{Tag: k.tag, Result: result, Err: err})
	}
	k.body, k.tag, k.link, k.last, k.state = nil, nil, nil, nil, callFree
	c.free.push(k)
}

// lift takes a call out of its list, or out of the waiting part of the window; it stays in the window itself.
func (c *core) lift(k *call) {
	switch k.state {
	case callQueued:
		c.listOf(k).remove(k)
	case callResting:
		c.routeOf(k).resting.remove(k)
	case callWaiting:
		c.window.waiting--
		c.bytes -= len(k.body)
	case callFlying:
		k.link.flight.remove(k)
		delete(k.link.byID, k.id)
		if k.op == OpPropose {
			c.bytes -= len(k.body)
			if k.session == 0 || k.session != c.session {
				c.stray--
			}
		} else if !k.op.own() {
			k.link.reads--
		}
	}
	k.state = callFree
}

func (c *core) listOf(k *call) *callList {
	if k.op == OpPropose {
		return &c.proposals
	}
	return &c.routeOf(k).reads
}

func unknown(why error) error {
	if why == nil {
		return ErrUnknown
	}
	return fmt.Errorf("%w: %w", ErrUnknown, why)
}

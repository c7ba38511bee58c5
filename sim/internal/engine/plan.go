package engine

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Plan describes a run: its settings, calls and faults. All remaining random choices derive from its seed, so a plan
// always produces the same run. NewPlan generates a plan from a seed, and Shrink makes a plan smaller.
type Plan struct {
	Seed uint64
	// Lossy allows faults to destroy more replicas than the cluster can tolerate. Calls may then go unanswered, but no
	// answer may be wrong.
	Lossy   bool
	Servers int // number of initial members
	Spares  int // number of servers that may join later
	Groups  int
	Shape   Shape
	Batches bool // the application takes its commands in batches
	Durable bool // the application stores its state durably itself
	// Segments stores logs as segments on simulated disks. Otherwise they are in memory.
	Segments bool

	ElectionTimeoutMin time.Duration
	ElectionTimeoutMax time.Duration
	HeartbeatInterval  time.Duration
	JoinTimeout        time.Duration
	// ClockDriftPPM is the maximum clock drift that the servers are configured to assume. Zero disables leases. If
	// Drifts is true, the simulated clocks exceed this maximum.
	ClockDriftPPM uint32
	Drifts        bool
	Repairs       bool    // servers replace their own damaged stores
	Priorities    []uint8 // one for each server, in order; empty if all are equal

	CommandBytesMax     int
	BlockBytesMax       int
	InflightBytesMax    int
	InflightMessagesMax int
	UncommittedBytesMax int
	UnappliedBytesMax   int
	ServerBytesFactor   int // ratio of a server's queue limits to those of one group
	TailBytesMax        int
	SnapshotReplayTime  time.Duration
	SnapshotLogBytes    int64
	SnapshotKeepBytes   int64
	StateBytes          int // extra bytes in each snapshot
	Limits              raft.GroupLimits

	// DelayMax is the maximum normal delay of a message. StepMax is the maximum normal duration of one step of a
	// replica's background work, such as writing a snapshot.
	DelayMax time.Duration
	StepMax  time.Duration
	// RestoreMax is the maximum extra time that restoring a state machine takes while faults are being injected.
	RestoreMax time.Duration
	// Trouble is the length of the first phase, in which faults happen.
	Trouble time.Duration

	Clients []ClientPlan
	Calls   []Call         // sorted by time
	Faults  []Fault        // sorted by time
	Orders  []AdminRequest // admin requests, sorted by time

	rollbacks   []rollbackPlan // sorted by time
	upgrade     upgradePlan
	application string // the name of the application; may be empty
	rival       rivalKind
	syncs       syncMode
	witnesses   []raft.ServerID // the servers that start as witnesses
	user        *userPlan       // the user's state machine under test; nil if there is none
	environment *environment    // nil if links and disks are fast

	restoresVolumes bool // the run ends with the cluster of volumes.go
}

// ClientPlan is one client.
type ClientPlan struct {
	Group       raft.GroupID
	Sessionless bool
	ReadAny     bool // any server answers its reads
}

// CallKind is the kind of a Call.
type CallKind uint8

// The kinds of calls: commands of the simulated application, two kinds of reads, and requests that do not read its
// state.
const (
	CallSet    CallKind = 1
	CallSwap   CallKind = 2
	CallAppend CallKind = 3
	CallLarge  CallKind = 4 // a command whose result exceeds the size limit
	CallDue    CallKind = 5 // sets a timer in cluster time
	CallRead   CallKind = 6
	CallLocal  CallKind = 7
	// CallBarrier returns after everything before it was applied. CallStatus and CallMembers return the state of a
	// server.
	CallBarrier CallKind = 8
	CallStatus  CallKind = 9
	CallMembers CallKind = 10
)

var callNames = [...]string{
	CallSet: "set", CallSwap: "swap", CallAppend: "append", CallLarge: "large", CallDue: "due", CallRead: "read", CallLocal: "local read",
	CallBarrier: "barrier", CallStatus: "status", CallMembers: "members",
}

// String returns the kind's name.
func (k CallKind) String() string { return callNames[k] }

// Call is a request that a client is planned to make.
type Call struct {
	At          time.Duration // start time, measured from the beginning of the run
	Client      int           // index into Plan.Clients
	Kind        CallKind
	Key         uint8
	Size        int              // size of the command in bytes; servers must refuse a size above CommandBytesMax
	Cancel      time.Duration    // time after which the call is cancelled; zero: never
	Consistency raft.Consistency // the consistency level, if the call is a read
	Input       []byte           // the command or query, if the run tests a user's state machine
}

// NewPlan generates the plan for a seed.
func NewPlan(seed uint64) *Plan { return newScaledPlan(seed, loadScale) }

// newScaledPlan is like NewPlan, but scaleOf chooses the scale of a plan with a load.
func newScaledPlan(seed uint64, scaleOf func(*environment) int) *Plan {
	p := newFastPlan(seed)
	p.chooseEnvironment(rand.New(rand.NewPCG(seed, 130)), scaleOf)
	p.addWitnesses(rand.New(rand.NewPCG(seed, 140)))
	p.restoresVolumes = mixHash(seed, 150)%4 == 0
	return p
}

// newFastPlan generates a plan in which links and disks are slow only during faults.
func newFastPlan(seed uint64) *Plan {
	r := rand.New(rand.NewPCG(seed, 1))
	p := &Plan{Seed: seed, Lossy: r.IntN(12) == 0}
	p.Servers = pick(r, 1, 2, 3, 3, 3, 3, 4, 5, 5, 6, 7)
	p.Groups = pick(r, 1, 1, 2, 3)
	if p.Servers > 5 {
		p.Groups = min(p.Groups, 2)
	}
	p.Batches, p.Segments = r.IntN(2) == 0, r.IntN(2) == 0
	p.ElectionTimeoutMin = pick[time.Duration](r, 200, 300, 500, 1000) * time.Millisecond
	p.ElectionTimeoutMax = 2 * p.ElectionTimeoutMin
	p.HeartbeatInterval = p.ElectionTimeoutMin / pick[time.Duration](r, 3, 4, 5)
	p.DelayMax = pick[time.Duration](r, 1, 2, 5, 20) * time.Millisecond
	p.StepMax = pick[time.Duration](r, 1, 2, 10) * time.Millisecond
	p.chooseSizes(r)
	more := rand.New(rand.NewPCG(seed, 3))
	p.Durable, p.ServerBytesFactor = more.IntN(4) == 0, pick(more, 1, 2, 50)
	p.chooseShape(more)
	p.chooseManyGroups(rand.New(rand.NewPCG(seed, 110)))
	orders := rand.New(rand.NewPCG(seed, 4))
	p.chooseOperator(orders)
	p.chooseTightBudget(rand.New(rand.NewPCG(seed, 120)))
	p.Trouble = 18*time.Second + randomDuration(r, 14*time.Second)
	p.addCalls(r)
	p.addFaults(rand.New(rand.NewPCG(seed, 2)))
	p.addShapeFaults(more)
	if more.IntN(4) == 0 { // Crash a server during the short bootstrap.
		p.addFault(Fault{
			At: randomDuration(more, 2*p.HeartbeatInterval), Kind: pick(more, FaultCrash, FaultCrash, FaultPowerCut), Server: more.IntN(p.Servers),
			N: 1 + more.IntN(12), For: randomDuration(more, 2*p.ElectionTimeoutMax),
		})
	}
	p.addAdminRequests(orders)
	p.chooseClockDrift(rand.New(rand.NewPCG(seed, 5)))
	p.chooseReadConsistency(rand.New(rand.NewPCG(seed, 6)))
	if rand.New(rand.NewPCG(seed, 7)).IntN(5) == 0 {
		p.RestoreMax = 3 * p.ElectionTimeoutMax
	}
	p.addApplyHangs(rand.New(rand.NewPCG(seed, 8)))
	p.addRepairs(rand.New(rand.NewPCG(seed, 9)))
	p.addRollbacks(rand.New(rand.NewPCG(seed, 30)))
	p.addUpgrades(rand.New(rand.NewPCG(seed, 31)))
	p.addRival(rand.New(rand.NewPCG(seed, 32)))
	p.addSyncs(rand.New(rand.NewPCG(seed, 100)))
	sortBy(p.Faults, func(f *Fault) time.Duration { return f.At })
	sortBy(p.Calls, func(c *Call) time.Duration { return c.At })
	return p
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func (p *Plan) chooseSizes(r *rand.Rand) {
	p.CommandBytesMax = pick(r, 500, 1500, 5000)
	p.BlockBytesMax = p.CommandBytesMax + 200 + r.IntN(2*p.CommandBytesMax)
	p.InflightBytesMax = p.frameBytesMax() * pick(r, 1, 1, 3)
	p.InflightMessagesMax = pick(r, 1, 4, 256)
	p.UncommittedBytesMax = p.InflightBytesMax * pick(r, 1, 2, 8)
	p.UnappliedBytesMax = p.BlockBytesMax * pick(r, 1, 3, 100)
	p.TailBytesMax = pick(r, 1, 1, 600, 3000, 1<<20) // Zero would select the default, so 1 is the smallest value.
	p.SnapshotReplayTime = [...]time.Duration{time.Hour, time.Second, 30 * p.StepMax}[p.Seed%3]
	p.SnapshotLogBytes = pick[int64](r, 1200, 4000, 15000, 1<<20)
	p.SnapshotKeepBytes = pick[int64](r, 1, 500, 4000, 1<<20)
	p.StateBytes = pick(r, 0, 0, 2000, 20000)
	p.Limits = raft.GroupLimits{
		SessionsMax: pick[uint32](r, 2, 8, 100), SessionResultsMax: pick[uint32](r, 4, 16, 256),
		SessionResultBytes: pick[uint32](r, 60, 1000, 1<<20), ResultBytesMax: 1000,
		SessionExpiryNanos: int64(pick[time.Duration](r, 2, 4, 30) * time.Second),
	}
}

func (p *Plan) frameBytesMax() int { return p.BlockBytesMax + 5000 }

// chooseReadConsistency chooses which clients read from any server, and the consistency level of each read.
func (p *Plan) chooseReadConsistency(r *rand.Rand) {
	for i := range p.Clients {
		p.Clients[i].ReadAny = r.IntN(3) == 0
	}
	for i := range p.Calls {
		c := &p.Calls[i]
		if c.Kind != CallRead {
			continue
		}
		switch n := r.IntN(10); {
		case n < 2:
			c.Consistency.Level = raft.Lease
		case n < 4:
			c.Consistency = raft.Consistency{Level: raft.Bounded, MaxAge: 1 + pick(r, 0, randomDuration(r, p.HeartbeatInterval/2), randomDuration(r, p.ElectionTimeoutMax))}
			if n == 3 && c.At%2 == 0 {
				c.Consistency = readOwnWrites
			}
		}
	}
	p.addReadsAfterErrors()
}

// readOwnWrites is a bounded read with no age limit. The read only has to include what its client has seen.
var readOwnWrites = raft.Consistency{Level: raft.Bounded, MinIndex: 1}

// addReadsAfterErrors turns the call after each CallLarge into a read, for clients with ReadAny. A CallLarge is executed
// although the client receives an error, so the read must see its effect.
func (p *Plan) addReadsAfterErrors() {
	large := make([]bool, len(p.Clients))
	for i := range p.Calls {
		c := &p.Calls[i]
		if large[c.Client] && p.Clients[c.Client].ReadAny {
			c.Kind, c.Size, c.Cancel, c.Consistency = CallRead, 0, 0, readOwnWrites
		}
		large[c.Client] = c.Kind == CallLarge
	}
}

// chooseClockDrift decides whether leases are enabled. Unless the plan is meant to exceed the drift bound, it scales
// the clock faults to stay within that bound.
func (p *Plan) chooseClockDrift(r *rand.Rand) {
	p.ClockDriftPPM = pick[uint32](r, 0, 1000, 20_000, 100_000)
	p.Drifts = p.ClockDriftPPM > 0 && r.IntN(6) == 0
	if p.Drifts || r.IntN(3) == 0 { // These faults trigger startClockSkewScenario.
		for range 1 + p.ClockDriftPPM/25_000 {
			p.addFault(Fault{At: randomDuration(r, p.Trouble), Kind: FaultClock, Server: leaderServer, N: 1 + 3*r.IntN(20), X: 1.3, For: 4 * p.ElectionTimeoutMax})
		}
	}
	if p.Drifts || p.ClockDriftPPM == 0 {
		return
	}
	for i := range p.Faults {
		// One clock may be fast while another is slow, so each gets just under half of the bound.
		if f := &p.Faults[i]; f.Kind == FaultClock {
			f.X = 1 + (f.X-1)/0.3*0.48*float64(p.ClockDriftPPM)/1e6
		}
	}
}

// addCalls adds the clients and their calls to the plan. Most calls come singly, and some come in bursts.
func (p *Plan) addCalls(r *rand.Rand) {
	clients := p.Groups + 1 + r.IntN(3)
	for k := range clients {
		p.Clients = append(p.Clients, ClientPlan{Group: raft.GroupID(k%p.Groups + 1), Sessionless: r.IntN(4) == 0})
	}
	keys := 10 + r.IntN(keysMax-10+1)
	calls := 250 + r.IntN(250)
	for len(p.Calls) < calls {
		at := randomDuration(r, p.Trouble)
		burst, heavy := 1, false
		if r.IntN(25) == 0 {
			burst, heavy = 2+r.IntN(12), r.IntN(3) == 0
		}
		client := r.IntN(clients)
		for range burst {
			c := p.randomCall(r, at, client, keys)
			if heavy {
				c.Size = max(c.Size, r.IntN(p.CommandBytesMax))
			}
			p.Calls = append(p.Calls, c)
			at += randomDuration(r, 3*time.Millisecond)
		}
	}
	sortBy(p.Calls, func(c *Call) time.Duration { return c.At })
}

func (p *Plan) randomCall(r *rand.Rand, at time.Duration, client, keys int) Call {
	c := Call{At: at, Client: client, Key: uint8(r.IntN(keys)), Size: commandBytes + r.IntN(60)}
	switch n := r.IntN(100); {
	case n < 22:
		c.Kind = CallSet
	case n < 44:
		c.Kind = CallSwap
	case n < 64:
		c.Kind = CallAppend
	case n < 66:
		c.Kind = CallLarge
	case n < 69:
		c.Kind = CallDue
	case n < 90:
		c.Kind = CallRead
	case n < 96:
		c.Kind = CallLocal
	default:
		c.Kind = pick(r, CallBarrier, CallBarrier, CallStatus, CallMembers)
	}
	switch n := r.IntN(40); {
	case n == 0:
		c.Size = p.CommandBytesMax - r.IntN(20)
	case n == 1 && r.IntN(3) == 0:
		c.Size = p.CommandBytesMax + 1 + r.IntN(50)
	case n < 5:
		c.Size = r.IntN(p.CommandBytesMax)
	}
	if r.IntN(12) == 0 {
		c.Cancel = 1 + randomDuration(r, 800*time.Millisecond)
	}
	return c
}

// sortBy sorts a list by time, and keeps the order of elements with equal times.
func sortBy[T any](list []T, at func(*T) time.Duration) {
	slices.SortStableFunc(list, func(a, b T) int { return cmp.Compare(at(&a), at(&b)) })
}

// String describes the plan: a few lines of settings, then one line for each fault and admin request.
func (p *Plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %d servers, %d groups, %d clients, %d calls, %d faults in %v", p.Seed, p.Servers, p.Groups, len(p.Clients), len(p.Calls), len(p.Faults), p.Trouble)
	if p.Lossy {
		b.WriteString(", lossy")
	}
	if p.syncs != syncNever {
		b.WriteString(", snapshots on demand")
	}
	if p.hasWitnesses() {
		fmt.Fprintf(&b, ", witnesses %v", p.witnesses)
	}
	if p.Shape != ShapeNone {
		fmt.Fprintf(&b, ", biased towards %s", p.Shape)
	}
	fmt.Fprintf(&b, "\n  election %v to %v, heartbeat %v, delay up to %v, step up to %v, restore up to %v, batches %t, durable %t, segments %t\n",
		p.ElectionTimeoutMin, p.ElectionTimeoutMax, p.HeartbeatInterval, p.DelayMax, p.StepMax, p.RestoreMax, p.Batches, p.Durable, p.Segments)
	fmt.Fprintf(&b, "  bytes: command %d, block %d, in flight %d (%d messages), uncommitted %d, unapplied %d (times %d for a whole server), tail %d, snapshot after %d or %v, kept %d, state %d\n",
		p.CommandBytesMax, p.BlockBytesMax, p.InflightBytesMax, p.InflightMessagesMax, p.UncommittedBytesMax, p.UnappliedBytesMax, p.ServerBytesFactor, p.TailBytesMax, p.SnapshotLogBytes, p.SnapshotReplayTime, p.SnapshotKeepBytes, p.StateBytes)
	fmt.Fprintf(&b, "  limits %+v, configured clock drift %d ppm, exceeded %t\n", p.Limits, p.ClockDriftPPM, p.Drifts)
	if p.environment != nil {
		fmt.Fprintf(&b, "  %v\n", p.environment)
	}
	if len(p.Orders) > 0 {
		fmt.Fprintf(&b, "  %d servers may join, within %v, priorities %v, repairs %t\n", p.Spares, p.JoinTimeout, p.Priorities, p.Repairs)
	}
	for i := range p.Faults {
		fmt.Fprintf(&b, "  %v\n", &p.Faults[i])
	}
	for i := range p.Orders {
		fmt.Fprintf(&b, "  %v\n", &p.Orders[i])
	}
	for i := range p.rollbacks {
		fmt.Fprintf(&b, "  %v\n", &p.rollbacks[i])
	}
	if u := &p.upgrade; len(u.programs) > 0 {
		fmt.Fprintf(&b, "  programs %+v, at first %v\n", u.programs, u.initial)
	}
	for i := range p.upgrade.steps {
		fmt.Fprintf(&b, "  %v\n", &p.upgrade.steps[i])
	}
	if p.rival != rivalNone {
		fmt.Fprintf(&b, "  a RIVAL cluster has another %s\n", rivalNames[p.rival])
	}
	return b.String()
}

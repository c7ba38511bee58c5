package engine

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// FaultKind is the kind of a Fault.
type FaultKind uint8

// The kinds of faults. Server, N, X and For in the comments are fields of Fault. For is how long the fault lasts.
const (
	FaultCrash         FaultKind = iota // Server crashes after N more steps (such as sends or writes) and restarts after For; if X < 0.25, only the process dies
	FaultCrashAll                       // all servers crash
	FaultPowerCut                       // Server loses power after N more changes of its files
	FaultPause                          // Server is paused
	FaultClock                          // the clock of Server runs at rate X
	FaultLoss                           // messages are lost with probability X
	FaultDelay                          // messages get a long delay with probability X
	FaultRepeat                         // messages are repeated with probability X
	FaultPartition                      // the network is split; N selects the servers of one side
	FaultOneWay                         // Server receives nothing from server N
	FaultBridge                         // the network is split as N selects, and only Server reaches both sides
	FaultChain                          // the servers form a row, and each reaches only its neighbours
	FaultRing                           // the servers form a ring, and each reaches only its neighbours
	FaultIsolate                        // Server is cut off in both directions
	FaultRejoin                         // Server is cut off; afterwards, a save that truncates its log hangs for 3 * For
	FaultDiverge                        // Server and a follower with a hanging disk, selected by N, are cut off from the others
	FaultMute                           // Server receives messages, but those that it sends are lost
	FaultMisroute                       // with probability X, a message also reaches a wrong server or group
	FaultGarbage                        // with probability X, a malformed copy of a message also arrives
	FaultSlowDisk                       // the disk of Server is X times slower
	FaultHungDisk                       // the disk of Server hangs
	FaultSaveError                      // file changes of Server fail from the Nth on, or one sync of its log fails; if X < 0.5, only one call fails
	FaultCompactError                   // a compaction of Server fails, selected by N
	FaultReadError                      // the Nth read of entries by Server fails
	FaultSnapshotError                  // snapshot writes of Server fail from the Nth on, or a sync of a transfer fails; if X < 0.5, only one call fails
	FaultHungSave                       // only the log syncs of Server hang
	FaultStartError                     // at the next start of Server, the Nth write (N even) or read (N odd) fails; if X < 0.5, only one call fails
	FaultFull                           // the disk of Server is full
	FaultRotLog                         // a bit flips in the acknowledged log of Server; the next read finds it
	// FaultRotSyncMarker flips a bit in the sync marker of Server, which records the last acknowledged save.
	FaultRotSyncMarker
	FaultRotIdentity // a bit flips in the identity file of Server
	FaultRotSnapshot // a bit flips in one snapshot of Server, or in all if N is odd
	FaultWipe        // the store of Server is lost and formatted again
	FaultRollback    // the store of Server is replaced by a copy of age For
	FaultTail        // the log of Server, but not its sync marker, is replaced by a copy of age For
	FaultFakeSync    // the disk of Server only pretends to sync, and loses power after For
	FaultLostWrite   // the Nth write of Server reports success, but is lost
	FaultStrayWrite  // the Nth write of Server goes to the wrong place; if X < 0.5, it may hit another file
	FaultSlowApply   // the state machine of Server is X times slower
	FaultBreak       // the connections of client N, or of all clients, break
	FaultStall       // the connections of client N, or of all clients, stall
	FaultSleep       // client N is paused
	FaultSnapshot    // Server takes a snapshot
	FaultHungApply   // the state machine of Server hangs, or those of all servers if N is a multiple of 4
	FaultLostState   // Server's state machines lose their storage; if N is odd, it reverts to a copy of age For
	faultKinds
)

var faultNames = [faultKinds]string{
	FaultCrash: "crash", FaultCrashAll: "crash of all", FaultPowerCut: "power failure during a file write", FaultPause: "pause", FaultClock: "clock rate",
	FaultLoss: "loss", FaultDelay: "delay", FaultRepeat: "repetition", FaultPartition: "partition", FaultOneWay: "one-way cut",
	FaultBridge: "bridge", FaultChain: "chain", FaultRing: "ring", FaultIsolate: "isolation", FaultRejoin: "isolation, then a hung log truncation", FaultDiverge: "divergence", FaultMute: "mute",
	FaultMisroute: "misrouting", FaultGarbage: "garbage", FaultSlowDisk: "slow disk", FaultHungDisk: "hung disk",
	FaultSaveError: "save error", FaultCompactError: "compact error", FaultReadError: "read error",
	FaultSnapshotError: "snapshot error", FaultHungSave: "hung save", FaultStartError: "error during a start", FaultFull: "full disk",
	FaultRotLog: "bit rot in the log", FaultRotSyncMarker: "bit rot in the witness", FaultRotIdentity: "bit rot in the identity",
	FaultRotSnapshot: "bit rot in a snapshot", FaultWipe: "wiped store", FaultRollback: "store rolled back",
	FaultTail: "log older than its witness", FaultFakeSync: "faked syncs", FaultLostWrite: "lost write", FaultStrayWrite: "misdirected write",
	FaultSlowApply: "slow apply", FaultBreak: "broken connections", FaultStall: "stalled connections", FaultSleep: "client asleep",
	FaultSnapshot: "snapshot on demand", FaultHungApply: "hung apply", FaultLostState: "lost storage of a state machine",
}

// String returns the kind's name.
func (k FaultKind) String() string { return faultNames[k] }

// slowApplyMax is the approximate maximum factor by which a fault slows a state machine down.
const slowApplyMax = 300

// leaderServer, as the value of Fault.Server, selects the server that leads group N (modulo the number of groups) at
// the time of the fault.
const leaderServer = -1

// Fault is one fault of a plan. It is skipped if it is impossible when it is due: for example, a server that is down
// cannot be paused, or the plan's budget for faults is used up.
type Fault struct {
	At     time.Duration // since the run began
	For    time.Duration
	Kind   FaultKind
	Server int // zero-based server number, or -1 for the leader of group N
	N      int
	X      float64
}

// failsOnce reports whether only one disk call fails, rather than all calls from that one on.
func (f *Fault) failsOnce() bool { return f.X < 0.5 }

// String describes a fault in one line.
func (f *Fault) String() string {
	who := fmt.Sprintf("server %d", f.Server+1)
	if f.Server == leaderServer {
		who = "the leader"
	}
	return fmt.Sprintf("at %v: %s of %s, n %d, x %.3g, for %v", f.At, f.Kind, who, f.N, f.X, f.For)
}

// faultWeights holds the relative frequency of each kind of fault in plans.
var faultWeights = [faultKinds]int{
	FaultCrash: 22, FaultCrashAll: 2, FaultPowerCut: 8, FaultPause: 7, FaultClock: 3, FaultLoss: 4, FaultDelay: 4, FaultRepeat: 4,
	FaultPartition: 6, FaultOneWay: 4, FaultBridge: 2, FaultChain: 2, FaultRing: 2, FaultIsolate: 7, FaultRejoin: 2, FaultDiverge: 8, FaultMute: 4, FaultMisroute: 3,
	FaultGarbage: 2, FaultSlowDisk: 3, FaultHungDisk: 3, FaultSaveError: 4, FaultCompactError: 1, FaultReadError: 3,
	FaultSnapshotError: 2, FaultHungSave: 3, FaultStartError: 3, FaultFull: 3, FaultRotLog: 1, FaultRotSyncMarker: 1, FaultRotIdentity: 1,
	FaultRotSnapshot: 4, FaultWipe: 1, FaultRollback: 3, FaultTail: 2, FaultFakeSync: 3, FaultLostWrite: 2, FaultStrayWrite: 2,
	FaultSlowApply: 3, FaultBreak: 4, FaultStall: 3, FaultSleep: 3, FaultSnapshot: 4,
}

// destructiveFaults are the kinds of faults that damage a store permanently, in a way that the server detects.
var destructiveFaults = []FaultKind{FaultWipe, FaultRotLog, FaultRotIdentity, FaultRotSnapshot, FaultTail}

// addFaults adds random faults to the plan.
func (p *Plan) addFaults(r *rand.Rand) {
	weights := faultWeights
	if p.Lossy {
		for _, k := range destructiveFaults {
			weights[k] = 8
		}
	}
	// Each plan scales the weights randomly, so that some kinds are frequent in it and others are absent.
	sum := 0
	// Stop before FaultHungApply. It is drawn from a separate random stream, so that it does not change the other faults of a seed.
	for k := range FaultHungApply {
		weights[k] *= pick(r, 0, 1, 1, 1, 2, 4)
		sum += weights[k]
	}
	if sum == 0 {
		weights[FaultCrash], sum = 1, 1
	}
	for range 5 + r.IntN(16) {
		n, kind := r.IntN(sum), FaultKind(0)
		for n >= weights[kind] {
			n -= weights[kind]
			kind++
		}
		f := p.randomFault(r, kind)
		// Some faults are placed close to the previous one, because overlapping faults find bugs that single faults
		// miss.
		if n := len(p.Faults); n > 0 && r.IntN(3) == 0 {
			near := &p.Faults[n-1]
			f.At = near.At + randomDuration(r, p.ElectionTimeoutMax)
			if r.IntN(2) == 0 {
				f.Server, f.N = near.Server, f.N&^3|near.N&3
			}
		}
		p.Faults = append(p.Faults, f)
	}
}

func (p *Plan) randomFault(r *rand.Rand, kind FaultKind) Fault {
	f := Fault{At: randomDuration(r, p.Trouble), Kind: kind, Server: r.IntN(p.Servers), N: r.IntN(64)}
	if r.IntN(3) == 0 {
		f.Server = leaderServer
	}
	timeout := p.ElectionTimeoutMax
	f.For = pick(r, timeout/4, timeout, 3*timeout, 8*timeout) + randomDuration(r, timeout)
	f.X = r.Float64()
	switch kind {
	case FaultCrash:
		f.N = r.IntN(pick(r, 3, 40, 300))
	case FaultPowerCut, FaultLostWrite, FaultStrayWrite:
		f.N = 1 + r.IntN(12)
	case FaultSnapshotError, FaultStartError:
		f.N = 1 + r.IntN(pick(r, 12, 40))
	case FaultDiverge, FaultRejoin:
		f.Server, f.For = leaderServer, f.For+timeout
	case FaultClock:
		f.X = 0.7 + 0.6*r.Float64()
	case FaultLoss:
		f.X *= 0.4
	case FaultRepeat, FaultDelay:
		f.X *= 0.3
	case FaultMisroute:
		f.X *= 0.4
	case FaultGarbage:
		f.X *= 0.1
	case FaultSlowDisk:
		f.X = 1 + 60*f.X*f.X
	case FaultSlowApply:
		f.X = 1 + slowApplyMax*f.X*f.X
	case FaultHungDisk, FaultHungSave, FaultHungApply:
		f.For *= 2
	case FaultSaveError, FaultCompactError:
		f.N = 1 + r.IntN(5)
	case FaultReadError:
		f.N = 1 + r.IntN(pick(r, 5, 15))
	case FaultSleep:
		f.For += randomDuration(r, time.Duration(p.Limits.SessionExpiryNanos))
	}
	return f
}

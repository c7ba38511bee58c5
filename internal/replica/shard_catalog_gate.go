package replica

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A recovery may replace a shard's group while this server is down or paused. So after a start or a pause, no replica of
// a shard leads until the server has read the catalog linearizably (design/shards.md#absences).

const (
	// pauseTimeouts is the shortest pause that closes the gate, in election timeouts. The catalog's leader waits as long
	// before it records a server as down, which a recovery requires.
	pauseTimeouts = 5
	// gateReportTimeouts is how long the gate may stay closed before that is a problem. It covers one election.
	gateReportTimeouts = 2
)

var errGateClosed = errors.New("this server leads no shard, because it has not read the catalog since its start or a pause, and a " +
	"recovery may have replaced its shards; start or reconnect a majority of the voters of group 1, or see `oarlock shards force-start --help`")

// catalogGate records whether a server may lead shards. An *epoch* is a period in which the process runs without a pause.
type catalogGate struct {
	timeout atomic.Int64 // the maximum election timeout; 0 until the server opens the catalog or a shard
	aliveAt atomic.Int64 // a recent time at which the process was running
	pauses  atomic.Int64
	opened  atomic.Int64 // the latest epoch in which the gate was opened
	stuck   atomic.Int64 // the latest epoch in which errGateClosed was reported
	beganAt atomic.Int64 // the start of the current epoch
	reading atomic.Bool  // Server.readCatalog is running

	mu sync.Mutex // serializes the changes of aliveAt, pauses and opened
}

// enable puts the gate in force. Only the first call has an effect.
func (g *catalogGate) enable(now, timeout time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isEnabled() {
		g.aliveAt.Store(int64(now))
		g.beganAt.Store(int64(now))
		g.timeout.Store(int64(timeout))
	}
}

func (g *catalogGate) isEnabled() bool { return g.timeout.Load() != 0 }

// observe records that the process runs, and returns the current epoch, counted from 1. Every caller can detect a pause,
// because any goroutine may be the first to run after one.
func (g *catalogGate) observe(now time.Duration) (epoch int64, open bool) {
	if timeout := g.timeout.Load(); timeout != 0 && int64(now)-g.aliveAt.Load() > timeout/16 {
		g.mu.Lock()
		if int64(now)-g.aliveAt.Load() >= pauseTimeouts*timeout {
			g.beganAt.Store(int64(now))
			g.pauses.Add(1) // This must precede the store below, after which other callers see no gap.
		}
		g.aliveAt.Store(max(g.aliveAt.Load(), int64(now)))
		g.mu.Unlock()
	}
	epoch = g.pauses.Load() + 1
	return epoch, g.opened.Load() == epoch
}

// open opens the gate until the end of an epoch.
func (g *catalogGate) open(epoch int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.opened.Store(max(g.opened.Load(), epoch))
}

// isStuck reports whether shards have waited at the gate for so long that an operator must know.
func (g *catalogGate) isStuck() bool { return g.stuck.Load() > g.opened.Load() }

// CheckGate returns the epoch in which the caller must read the catalog and then call EndCatalogRead, or 0. It returns
// a problem once, if shards have waited at the gate for long.
func (s *Shared) CheckGate(now time.Duration, hasShards func() bool) (readEpoch int64, problem error) {
	g := &s.gate
	epoch, open := g.observe(now)
	if open || !g.isEnabled() {
		return 0, nil
	}
	if !g.reading.Swap(true) {
		readEpoch = epoch
	}
	late := int64(now)-g.beganAt.Load() >= gateReportTimeouts*g.timeout.Load()
	if late && !g.isStuck() && hasShards() {
		g.stuck.Store(epoch)
		problem = errGateClosed
	}
	return readEpoch, problem
}

// EndCatalogRead opens the gate for the epoch in which a successful read has begun, because the read proves nothing
// about a later pause.
func (s *Shared) EndCatalogRead(epoch int64, succeeded bool) {
	if succeeded {
		s.gate.open(epoch)
	}
	s.gate.reading.Store(false)
}

// ForceGate opens the gate until the next start or pause. wasClosed is false if it was open already.
func (s *Shared) ForceGate(now time.Duration) (wasClosed bool) {
	epoch, open := s.gate.observe(now)
	s.gate.open(epoch)
	return !open
}

// GateProblem returns an error if shards have waited at the gate for so long that an operator must know.
func (s *Shared) GateProblem() error {
	if s.gate.isStuck() {
		return errGateClosed
	}
	return nil
}

// gateCheck is the part of a replica that obeys the catalogGate.
type gateCheck struct {
	basePart
	barred   bool   // the replica must not lead in this turn
	passed   int64  // the latest epoch in which the replica has passed the gate
	recorded uint64 // see recordCommit
}

// beginTurn decides whether the replica may lead. It runs before any input that could commit an entry or confirm a read.
func (c *gateCheck) beginTurn(now time.Duration) {
	r := c.r
	if r.group.ID <= wire.CatalogGroup || !r.shared.gate.isEnabled() || r.stopErr != nil {
		return
	}
	epoch, open := r.shared.gate.observe(now)
	if open && c.passed != epoch {
		// A replaced group stays open until the reconciler has retired it.
		if state := r.shared.CatalogCopy(); state == nil || !state.HasEnded(r.group.ID) {
			c.passed = epoch
		}
	}
	c.barred = c.passed != epoch
	c.stepDownIfBarred(now)
}

func (c *gateCheck) stepDownIfBarred(now time.Duration) {
	if c.barred && c.r.node.Role() == raft.RoleLeader {
		_ = c.r.node.StepDown(now) // On a leader it fails only after a fault, which this turn's actions report.
	}
}

// recordCommit makes a leader append an empty entry after the catalog has become active, and after each of its changes.
// A log stores the commit index only with later entries. Without one, a server that restarts without a majority would
// not execute the last change, and clients could not find the shards.
func (c *gateCheck) recordCommit(now time.Duration) {
	r, version := c.r, c.recorded
	switch id := r.group.ID; {
	case !r.shared.gate.isEnabled():
	case id == raft.DefaultGroup && version == 0 && r.applier.Rules().Catalog.Active:
		version = 1
	case id == wire.CatalogGroup:
		if state := r.shared.CatalogCopy(); state != nil {
			version = state.Revision
		}
	}
	if version != c.recorded && r.node.Role() == raft.RoleLeader {
		if _, err := r.node.Propose(now, raft.KindNoOp, 1, raft.BlockHeaderSize+entrySize(wire.WallTimeBytes)); err != nil {
			return // The next turn tries again.
		}
	}
	c.recorded = version
}

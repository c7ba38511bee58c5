package sim

import (
	"encoding/binary"
	"errors"
	"sort"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// acknowledgement records the time at which any caller first saw a change count.
type acknowledgement struct {
	at    time.Duration
	count uint64
}

// recordAcknowledged records that a caller has seen count changes.
func (o *groupOracle) recordAcknowledged(count uint64) {
	if count > o.acknowledged {
		o.acknowledged = count
		o.acknowledgements = append(o.acknowledgements, acknowledgement{o.w.now, count})
	}
}

// acknowledgedBefore returns the highest change count that any caller had seen before the given time.
func (o *groupOracle) acknowledgedBefore(at time.Duration) uint64 {
	k := sort.Search(len(o.acknowledgements), func(i int) bool { return o.acknowledgements[i].at >= at })
	if k == 0 {
		return 0
	}
	return o.acknowledgements[k-1].count
}

// mustBeLinearizable reports whether a call belongs in the linearizability check. A lease read does only if the clocks
// stay within the drift bound.
func (k *op) mustBeLinearizable() bool {
	switch k.consistency.Level {
	case raft.Linearizable:
		return true
	case raft.Lease:
		return !k.group.w.plan.Drifts
	}
	return false
}

// changesRevealed returns the change count that the call's answer reveals, or 0 if it reveals none.
func (k *op) changesRevealed() uint64 {
	switch {
	case k.kind == CallRead && k.err == nil && len(k.result) >= 8:
		return binary.BigEndian.Uint64(k.result)
	case !k.isReadOnly() && (k.err == nil || errors.Is(k.err, client.ErrResultTooLarge)):
		return k.changeNumber
	}
	return 0
}

// changesRequired returns the number of changes that a read must include. A linearizable read must include all changes
// acknowledged before it started. A bounded read must include those acknowledged more than MaxAge earlier, and all that
// its own client has seen.
func (k *op) changesRequired() uint64 {
	p := k.group.w.plan
	switch {
	case k.mustBeLinearizable():
		return k.acknowledgedAtStart
	// The age bound may rely on a lease, so it needs correct clocks.
	case k.consistency.Level == raft.Bounded && k.consistency.MaxAge > 0 && !p.Drifts:
		age := time.Duration(float64(k.consistency.MaxAge) / p.slowestClockRate())
		return max(k.clientSeenAtStart, k.group.acknowledgedBefore(k.invoked-age))
	case k.consistency.Level == raft.Bounded:
		return k.clientSeenAtStart
	}
	return 0
}

// slowestClockRate returns the lowest rate of any clock in the run.
func (p *Plan) slowestClockRate() float64 {
	rate := 1.0
	for i := range p.Faults {
		if f := &p.Faults[i]; f.Kind == FaultClock {
			rate = min(rate, f.X)
		}
	}
	return rate
}

// observeRead checks a read when the server answers it. One process must never return an older state than it has
// returned before.
func (d *serverCall) observeRead(result []byte, err error) {
	w := d.c.w
	group := d.group
	if int(group) > len(d.c.host.replicas) || group < 1 {
		return
	}
	r := d.c.host.replicas[group-1]
	leads, level := r.seen.role == raft.RoleLeader, d.consistency.Level
	switch {
	case err == nil && len(result) >= 8:
		count := binary.BigEndian.Uint64(result)
		if count < r.changesRead {
			w.fail(checkMonotonicReads, "server %v group %d answers a %s read with %d changes, but answered an earlier read with %d", r.h, group, d.consistency, count, r.changesRead)
		}
		r.changesRead = count
		switch {
		case level == raft.Linearizable && !leads:
			w.countSituation(sawFollowerRead)
		case level == raft.Lease && leads && r.seen.lease:
			w.countSituation(sawLeaseRead)
		case level == raft.Bounded && !leads:
			w.countSituation(sawBoundedRead)
		}
	case leads || level == raft.Stale:
	case wire.CodeOf(err) == wire.CodeNotLeader, errors.Is(err, server.ErrNoLeader), errors.Is(err, server.ErrBehind):
		w.countSituation(sawFollowerReadRefused)
	}
}

package engine

import (
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
)

// A replica has short turns only if it is busy with reads, and is its server's only one. The clients rarely read that
// often. So half of the runs with one group add a burst of reads after events, such as a new leader or a quarantine.
const (
	readsPerBurst = 24
	readBurstGap  = 2 * time.Millisecond // the time between two reads of a burst
	readBurstsMax = 6                    // for each replica and process run
)

// readBursts counts the bursts of one replica.
type readBursts struct {
	started int
	nextAt  time.Duration // the earliest time for another burst
}

// startReadBurst starts a burst of reads if one is due after this turn.
func (r *replica) startReadBurst(work *core.Work) {
	w, b := r.host.world, &r.bursts
	if w.plan.Groups > 1 || w.plan.Seed/8%2 == 0 || w.plan.user != nil || w.volumes != nil || w.faultsEnded || r.host.witness {
		return
	}
	if len(work.Events) == 0 || r.seen.leader == 0 || b.started == readBurstsMax || w.now < b.nextAt {
		return
	}
	b.started++
	b.nextAt = w.now + 2*w.plan.ElectionTimeoutMax
	for k := range readsPerBurst {
		var c raft.Consistency
		if k%3 == 2 && w.plan.ClockDriftPPM != 0 {
			c.Level = raft.Lease
		}
		r.host.after(time.Duration(k)*readBurstGap, func() {
			if !w.faultsEnded {
				r.readLocally(c)
			}
		})
	}
}

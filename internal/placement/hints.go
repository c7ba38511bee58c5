package placement

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// The delays after a failure, in election timeouts.
const (
	// failingAfter is how long a replica must fail to open before the planner looks for another server. A leader also waits
	// this long before it repeats an aborted change.
	failingAfter = 2
	// hintMin and hintMax bound how long a hint outlasts its cause. The time doubles whenever the next attempt fails too.
	hintMin, hintMax = 10, 160
)

// hint is the state of a catalog.Hint that this server registers.
type hint struct {
	cause         string
	length, until time.Duration
}

// Vacate reports that the removal of some servers waits for their shards to leave.
func (r *Reconciler) Vacate(now time.Duration, servers []raft.ServerID) {
	for _, id := range servers {
		r.hints[catalog.Hint{Server: id}] = hint{until: now + hintMax*r.config.Timeout}
	}
}

// noteFailure records that a server could not take a replica. A hint keeps its first cause, so that a lasting failure
// does not write to the catalog again and again.
func (r *Reconciler) noteFailure(server raft.ServerID, kind string, why error) {
	key := catalog.Hint{Server: server, Kind: kind}
	h := r.hints[key]
	if r.now >= h.until {
		h.cause, h.length = wire.Cause(why), min(max(2*h.length, hintMin*r.config.Timeout), hintMax*r.config.Timeout)
		r.checkSoon()
	}
	h.until = r.now + h.length
	r.hints[key] = h
}

// noteOwnFailure records it if a replica that is new on this server has stopped, or keeps failing to open. A replica stays
// new after its move: if it began with a snapshot, its first command comes later.
func (r *Reconciler) noteOwnFailure(record *catalog.Record, replica *wire.PlacedReplica, t *task) {
	self := r.config.Self
	if record == nil || !record.Needs(self) {
		defer delete(r.arrived, t.id)
	} else if !slices.Contains(record.Members, self) {
		r.arrived[t.id] = true
	}
	if record == nil || record.Phase != catalog.Creating && !r.arrived[t.id] {
		return
	}
	switch key := (catalog.Hint{Server: self.Server, Kind: record.Kind}); {
	case r.hints[key].until == raft.Never:
	case replica.Failure != nil:
		// Never try again in this process run. The next replica might start from a snapshot, and fail only after its move.
		r.hints[key] = hint{cause: wire.Cause(replica.Failure) + "; fix that, and restart the server", until: raft.Never}
		r.checkSoon()
	case t.openErr != nil && r.now >= t.failingSince+failingAfter*r.config.Timeout:
		r.noteFailure(self.Server, record.Kind, t.openErr)
	}
}

// noteAbort records it if this leader's latest change has failed because of a server that is still wanted.
func (r *Reconciler) noteAbort(record *catalog.Record, replica *wire.PlacedReplica, t *task) {
	a := replica.Aborted
	if a != nil && a.Index == replica.Status.MembershipIndex && a.Index != t.aborted && slices.Contains(record.Wanted, a.Server) {
		t.aborted, t.changeAt = a.Index, r.now+failingAfter*r.config.Timeout
		r.noteFailure(a.Server, record.Kind, a.Reason)
	}
}

// kindsAndHints returns the value for Register.Kinds, and forgets old hints.
func (r *Reconciler) kindsAndHints(state *catalog.State) []string {
	var hints []string
	for key, h := range r.hints {
		if state.Server(key.Server) == nil || r.now-h.until >= hintMax*r.config.Timeout {
			delete(r.hints, key)
		} else if r.now < h.until {
			hints, r.checkAt = append(hints, key.Encode(h.cause)), min(r.checkAt, h.until)
		}
	}
	if r.config.FollowVoters {
		hints = append(hints, catalog.FollowVoters)
	}
	slices.Sort(hints)
	return slices.Concat(r.config.Kinds, hints)
}

// hintsOf returns the hints in a catalog.
func hintsOf(state *catalog.State) map[catalog.Hint]bool {
	kinds := map[string]bool{"": true}
	for _, set := range state.Sets {
		kinds[set.Kind] = true
	}
	hints := make(map[catalog.Hint]bool)
	for kind := range kinds {
		for i := range state.Servers {
			h := catalog.Hint{Server: state.Servers[i].Store.Server, Kind: kind}
			if _, found := state.Hinted(h); found {
				hints[h] = true
			}
		}
	}
	return hints
}

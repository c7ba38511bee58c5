package shardhost

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// leaderlessTimeouts is how many election timeouts a starting server waits for replicas that know no leader. The wait
// begins again whenever a replica catches up. It is limited so that a shard without a majority does not keep its
// remaining servers out of service.
const leaderlessTimeouts = 10

// Starting returns why the stored shards have not caught up since the server started. Once they have, it always returns "".
func (h *Host) Starting() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.starting
}

// start tracks the stored replicas of shards while they catch up after the server has started.
type start struct {
	*Host
	self     catalog.Store
	pending  map[raft.GroupID]raft.Index // the entry that each replica must execute; 0 until it knows a leader
	progress time.Time
}

// watchStart keeps Starting up to date, and then reports the stored groups that the catalog does not know.
func (h *Host) watchStart(ctx context.Context, stored []raft.GroupID) {
	identity := h.options.Server.StatusFrom(0, 0).Identity
	s := start{Host: h, self: catalog.Store{Server: identity.Server, ID: identity.Store}, pending: make(map[raft.GroupID]raft.Index), progress: time.Now()}
	for _, id := range stored {
		s.pending[id] = 0
	}
	for began := time.Now(); ; {
		reason := s.check(time.Now())
		h.mu.Lock()
		h.starting = reason
		h.mu.Unlock()
		if reason == "" {
			break
		}
		if !h.pause(ctx, min(h.timeout(), h.timeout()/32+time.Since(began)/8)) {
			return
		}
	}
	if h.Catalog() != nil {
		h.reportUnknown(ctx, stored)
	}
}

// pause waits for d. It returns false if ctx ends or the server stops first.
func (h *Host) pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-h.options.Server.Done():
	case <-time.After(d):
		return true
	}
	return false
}

// check drops the replicas that need no more waiting from s.pending. It describes the rest, or returns "" if none is left.
func (s *start) check(now time.Time) (reason string) {
	if first, _ := s.options.Server.GroupStatus(raft.DefaultGroup); first.Leader == 0 {
		s.progress = now // Restart the timeout: this server may be cut off from shards that do have leaders.
	}
	patient := now.Sub(s.progress) < leaderlessTimeouts*s.timeout()
	_, replaying := s.pending[catalog.Group]
	state := s.Catalog()
	for _, id := range slices.Sorted(maps.Keys(s.pending)) {
		why, caughtUp := s.checkReplica(id, patient)
		if why != "" && id != catalog.Group && state != nil && !replaying && !s.isNeeded(state, id) {
			why = ""
		}
		if caughtUp {
			s.progress = now
		}
		if why == "" {
			delete(s.pending, id)
		} else if reason == "" {
			reason = fmt.Sprintf("group %d %s", id, why)
		}
	}
	if reason == "" {
		return ""
	}
	return fmt.Sprintf("%d stored replicas of shards have not caught up since the start: %s", len(s.pending), reason)
}

func (s *start) isNeeded(state *catalog.State, id raft.GroupID) bool {
	r := state.Record(id)
	return r != nil && r.Phase == catalog.Active && (r.Needs(s.self) || state.IsLost(r))
}

// checkReplica returns why the starting server must wait for a replica, or "". It also returns "" for a replica that may
// never catch up.
func (s *start) checkReplica(id raft.GroupID, patient bool) (why string, caughtUp bool) {
	g, open := s.options.Server.GroupStatus(id)
	switch {
	case !open && s.Replica(id).Stored:
		return "is not open", false
	case !open, g.Fenced != nil, g.Removed, g.ApplyHung > 0 && !patient, g.Leader == 0 && !patient:
		return "", false
	case g.Leader == 0, g.Commit == 0:
		return "knows no leader", false
	case g.NoSnapshot != nil:
		return "waits for the leader's snapshot", false
	case s.pending[id] == 0: // Set the target only once: a busy replica might never reach a moving commit index.
		s.pending[id] = g.Commit
	}
	if g.Applied < s.pending[id] {
		return fmt.Sprintf("has executed %d of %d entries", g.Applied, s.pending[id]), false
	}
	return "", true
}

// reportUnknown sets a problem if the store has groups that the catalog has no record of. It reads the catalog before
// the replicas, to avoid reporting a shard that is just being deleted: the record outlives the replicas.
func (h *Host) reportUnknown(ctx context.Context, stored []raft.GroupID) {
	unknown := func() []raft.GroupID {
		state := h.Catalog()
		return slices.DeleteFunc(slices.Clone(stored), func(id raft.GroupID) bool {
			if id == catalog.Group || state == nil || state.Record(id) != nil {
				return true
			}
			if info, ok := h.readLabel(id); ok && state.HasDeletedSet(id, info.Set) {
				return true // The reconciler destroys it.
			}
			replica := h.Replica(id)
			return !replica.Open && !replica.Stored
		})
	}
	for len(unknown()) > 0 {
		confirm, cancel := context.WithTimeout(ctx, stepTimeouts*h.timeout())
		err := h.options.Server.Barrier(confirm, catalog.Group) // Update the local catalog, which may lack the newest sets.
		cancel()
		if ids := unknown(); err == nil && len(ids) > 0 {
			h.options.Server.SetProblem("unknown shards", fmt.Errorf("this store has data of groups %s, which the catalog does not know, so "+
				"no set uses it; the data is kept; to discard it, replace the store as after a lost disk", wire.NameGroups(ids)))
		}
		if err == nil || !h.pause(ctx, h.timeout()) {
			return
		}
	}
}

package archive

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/apply"
	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// hasSetIn reports whether a catalog has the set that Set and SetID choose.
func (at Point) hasSetIn(state *shards.State) bool {
	set := state.Set(at.Set)
	return set != nil && (at.SetID == 0 || at.SetID == set.ID)
}

// setWatcher is a catalog of shards that records until when it had a set.
type setWatcher struct {
	*shards.Machine
	hasSet func(*shards.State) bool
	first  *shards.State // the state before the first command, or nil
	had    raft.Index    // the last state that had the set and was followed by a command, or 0
}

// Apply implements statemachine.StateMachine.
func (w *setWatcher) Apply(entry statemachine.Entry) []byte {
	w.first = cmp.Or(w.first, w.State())
	if w.hasSet(w.State()) {
		w.had = raft.Index(entry.Index) - 1
	}
	return w.Machine.Apply(entry)
}

// reportReplaced calls at.Replaced if a deleted set had the name of the chosen one, which s has.
func (s *selection) reportReplaced(ctx context.Context, l *listing, at Point) {
	if at.Replaced == nil || at.SetID != 0 {
		return
	}
	current := s.state.Set(at.Set).ID
	hasOther := func(state *shards.State) bool { return at.hasSetIn(state) && state.Set(at.Set).ID != current }
	search := &selection{state: s.state, info: s.info}
	_, err := search.selectDeleted(ctx, l, Point{Set: at.Set, Deleted: at.Replaced, Partial: true}, hasOther)
	if err != nil && at.Warn != nil {
		at.Warn(fmt.Sprintf("cannot check whether a deleted set had the name %q too: %v", at.Set, err))
	}
}

// selectDeleted returns the selection for the last archived catalog that satisfies hasSet. s has the newest catalog, which does
// not. The search goes back by one full backup at a time. It uses no times, because a set can be replaced within their accuracy.
// Each shard gets its newest state, because any common time would be before some shard's last writes.
func (s *selection) selectDeleted(ctx context.Context, l *listing, at Point, hasSet func(*shards.State) bool) (*selection, error) {
	later := s.state
	for index := s.info.Last; index > 0; {
		earlier, w := &selection{groups: s.groups, former: true}, &setWatcher{Machine: shards.NewMachine(func() {}), hasSet: hasSet}
		e, err := prepareExport(ctx, l, shards.Group, Point{Index: index, Skipped: at.Skipped})
		if err == nil {
			earlier.info, err = e.write(ctx, &earlier.file)
		}
		if err == nil {
			_, err = apply.Replay(bytes.NewReader(earlier.file.Bytes()), index, w, io.Discard)
		}
		if err == nil {
			err = l.checkGap(w.State(), later, at.Set)
		}
		if err != nil {
			return nil, fmt.Errorf("search the catalog of shards for a deleted set %q: %w", at.Set, err)
		}
		if earlier.state = w.State(); hasSet(earlier.state) {
			if at.Deleted != nil {
				at.Deleted(earlier.state.Set(at.Set).ID, earlier.info.Taken)
			}
			return earlier, earlier.selectShards(nil, at)
		}
		later, index = cmp.Or(w.first, w.State()), w.had
		for _, states := range e.reader.catalog.restorable() {
			if states.first < e.base.last {
				index = max(index, min(states.last, e.base.last-1))
			}
		}
	}
	if at.SetID != 0 {
		return nil, fmt.Errorf("%w: %s has no shard set %q with the id %d", ErrUnreachable, l.store, at.Set, at.SetID)
	}
	return s, s.selectShards(nil, at)
}

// refuseLostEnds is refuseEarlyEnds for a deleted set. Its shards only have to reach the time of the deletion.
func (s *selection) refuseLostEnds(ctx context.Context, l *listing, at Point, groups []raft.GroupID) error {
	records := &endRecords{stored: map[raft.GroupID]raft.Index{}}
	r, err := openReader(l, shards.Group)
	if err == nil {
		err = records.addAround(ctx, r, s.info.Taken)
	}
	last, listErr := l.lastObjects(groups)
	if err := cmp.Or(err, listErr); err != nil {
		return at.refuseLoss(fmt.Errorf("%w, perhaps: cannot check whether %s has all writes up to the set's deletion: %w", ErrEndsEarly, l.store, err))
	}
	if faults, doubts := records.judge(l, s.state, groups, last, s.info.Taken); len(faults)+len(doubts) > 0 {
		return at.refuseLoss(fmt.Errorf("%w: %s", ErrEndsEarly, describeEarlyEnds(l.store, s.info.Taken, faults, doubts)))
	}
	return nil
}

// checkGap fails if an archived group was created and deleted between two catalogs, and may have newer writes of a set.
func (l *listing) checkGap(before, after *shards.State, set string) error {
	for _, group := range l.additionalGroups() {
		r := after.Record(group)
		if group > max(before.LastID, shards.Group) && group <= after.LastID && (r == nil || r.Set == set && r.Phase == shards.Deleted) {
			return fmt.Errorf("%w: the catalog has a gap in %s, in which group %d may have belonged to the set; choose a time",
				ErrUnreachable, l.store, group)
		}
	}
	return nil
}

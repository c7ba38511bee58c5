package replica

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Once a version is active, the application may drop the code for older ones. It can use a witness's copy only if the
// snapshot there covers the last change of version or schema, and the last rollback, whose state may be of any version. A
// witness executes nothing, so it searches its log for these entries.

// noteBlock schedules a search if an appended block may be such a change.
func (w *witness) noteBlock(b raft.Block) {
	if !w.on {
		return
	}
	if b.Kind() == raft.KindUpgrade || finishesRollback(b) {
		w.unsearched = b.Next() - 1
	}
}

// startSearch searches the log after the snapshot, once the entries in question are committed and saved.
func (w *witness) startSearch() {
	r := w.r
	last := min(w.unsearched, r.tail.Next-1) // The log may have been truncated.
	isAfterSnapshot := last > r.snapshots.pointer.Index
	isCommittedAndSaved := last <= r.commit && last < r.tail.SavedEnd
	if w.searching || !isAfterSnapshot || !isCommittedAndSaved {
		return
	}
	w.unsearched, w.searching = 0, true
	base := r.snapshots.pointer
	s := &changeSearch{base: base, next: base.Index + 1, last: last, hasState: !base.IsZero()}
	snapshots := r.shared.options.Snapshots
	w.continueSearch(s, func() error { return s.readBase(snapshots) })
}

// continueSearch runs one step of a search as a job, and then the following steps.
func (w *witness) continueSearch(s *changeSearch, step func() error) {
	r := w.r
	log, group := r.shared.options.Log, r.group.ID
	r.addJob(&funcJob{
		what: "search the log for upgrades", lane: LaneSnapshot, smallWrite: true, run: step,
		then: func(_ time.Duration, j *funcJob) {
			switch {
			case !s.base.Same(r.snapshots.pointer): // Compaction may have removed what the search was reading.
				w.unsearched = max(w.unsearched, s.last)
			case j.failure != nil:
				r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("this witness cannot read its copy, and fetches a new snapshot: %w", j.failure)})
				w.needed = max(w.needed, s.last)
			case s.next <= s.last:
				w.continueSearch(s, func() error { return s.readEntries(log, group) })
				return
			}
			w.needed, w.searching = max(w.needed, s.found), false
		},
	})
}

// changeSearch finds the last change among the committed entries after a snapshot.
type changeSearch struct {
	base       raft.SnapshotMeta
	next, last raft.Index
	rules      wire.Rules // the rules before the entry next
	hasState   bool       // false in a new group, whose first rules are not a change
	found      raft.Index
}

func (s *changeSearch) readBase(snapshots persistentlog.Snapshots) error {
	if s.base.IsZero() || s.base.IsSyncPoint() {
		return nil
	}
	file, err := snapshots.Open(s.base, 0)
	if err != nil {
		return err
	}
	head, err := io.ReadAll(io.LimitReader(file, wire.AppliedBytesMax))
	s.rules = wire.SnapshotRules(head)
	return errors.Join(err, file.Close())
}

func (s *changeSearch) readEntries(log persistentlog.PersistentLog, group raft.GroupID) error {
	blocks, err := log.Blocks(group, s.next, s.last+1, apply.LogReadBytes)
	if err != nil {
		return err
	}
	for _, b := range blocks {
		s.next = b.Next()
		switch {
		case b.Kind() == raft.KindCommand:
			s.hasState = true
		case finishesRollback(b):
			s.found, s.hasState = b.Next()-1, true
		case b.Kind() == raft.KindUpgrade:
			s.readUpgrades(b)
		}
	}
	return nil
}

// readUpgrades takes an entry that it cannot decode for a change, because a later release may have written it.
func (s *changeSearch) readUpgrades(b raft.Block) {
	for body := range b.Entries() {
		to, _, err := wire.DecodeUpgrade(body)
		differs := to.Version != max(s.rules.Version, 1) || !slices.Equal(to.Schema, s.rules.Schema)
		changesState := s.hasState && differs
		if err != nil || changesState {
			s.found = b.Next() - 1
		}
		s.rules, s.hasState = to, true
	}
}

func finishesRollback(b raft.Block) bool {
	if b.Kind() != raft.KindRollback {
		return false
	}
	for body := range b.Entries() {
		if step, err := wire.DecodeRollback(body); err != nil || step.Op == wire.RollbackFinish {
			return true
		}
	}
	return false
}

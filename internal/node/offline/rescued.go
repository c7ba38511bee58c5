package offline

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// A rescued snapshot has the state that a state machine had in its own storage (design/storage.md#rescue). No log points
// to it, and that storage may belong to another log.

// rescued returns the rescued snapshots, newest first.
func (s *Stopped) rescued() []raft.SnapshotMeta {
	files, _ := s.snapshots.List(apply.RecoveryGroup(s.Group)) // A merge reports the damaged files.
	return files
}

func (b base) isRescued() bool { return b.Group != b.owner.Group }

// sharesStoreWith reports whether a snapshot lists the store, or a member that its log lists. Store ids are random, so that
// proves a shared cluster.
func (s *Stopped) sharesStoreWith(meta raft.SnapshotMeta) bool {
	return slices.ContainsFunc(meta.Membership.Members(), func(m raft.Member) bool {
		return m.Store == s.Store || slices.ContainsFunc(s.Members, func(own raft.Member) bool { return own.Store == m.Store })
	})
}

// checkRescued compares a rescued snapshot at w.at with the logs. It returns an error if it must not be used.
func (w *walk) checkRescued(b base) (confirmed bool, err error) {
	foreign := fmt.Errorf("%s: the snapshot of the state machine's storage at entry %d does not belong to the log of %s",
		b.owner.Dir, b.Index, w.source.Dir)
	if w.linked {
		if b.Chain != w.chain {
			return false, foreign
		}
		return true, nil
	}
	contradicted := false
	for _, s := range w.copies {
		if !w.trusts(s) {
			continue
		}
		for _, known := range s.committedSpans(b.SnapshotMeta) {
			if known.first > b.Index || known.last < b.Index {
				continue
			}
			chain, err := known.chainAfter(b.Index)
			if err != nil {
				return false, err
			}
			confirmed, contradicted = confirmed || chain == b.Chain, contradicted || chain != b.Chain
		}
	}
	if contradicted || !confirmed && !b.owner.sharesStoreWith(b.SnapshotMeta) {
		return false, foreign
	}
	return confirmed, nil
}

// rescueAdvice says how to get a rescued snapshot, or returns "" if another start would not help.
func (s *Stopped) rescueAdvice() string {
	if len(s.rescued()) > 0 || s.SyncPoint == 0 && (s.refusal == nil || s.Last > 0) {
		return ""
	}
	if s.SyncPoint == 0 {
		return fmt.Sprintf("; if the state machine of server %d has storage of its own, start its application once, and try again", s.Server)
	}
	return fmt.Sprintf("; server %d has no snapshot: %s", s.Server, apply.SnapshotAdvice)
}

// limits returns the group's limits according to the logs. A rescue without a log could only assume them.
func (m *merged) limits() raft.GroupLimits {
	for _, s := range append([]*Stopped{m.source}, m.copies...) {
		if !s.stored.Snapshot.IsZero() {
			return s.stored.Snapshot.Limits
		} else if !s.stored.Birth.IsZero() {
			return apply.LimitsWithDefaults(s.stored.Birth.Limits)
		}
	}
	return m.base.Limits
}

package offline

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// base is a state at which a backup can begin: a snapshot file, or the empty state at index 0.
type base struct {
	raft.SnapshotMeta
	owner *Stopped
}

// isDetached reports whether no readable save points to the snapshot, or to a later one. A server leaves such a file if its
// program drops a field or executes entries differently (design/upgrades.md#replays).
func (b base) isDetached() bool {
	return b.Group == b.owner.Group && b.Index > b.owner.stored.Snapshot.Index
}

// mayHaveLostPointer reports whether damage may hide a save that points to the snapshot.
func (b base) mayHaveLostPointer() bool { return isRefused(b.owner) || !b.owner.stored.EndIntact }

// merged is one server's log, or the beginning of it, as a state and all entries after that state.
type merged struct {
	source     *Stopped
	copies     []*Stopped // the directories that were searched
	alone      bool       // the source's store opens, and has all of it
	base       base
	parts      []part
	end        wire.Position
	membership raft.Membership // in force at the end
	hole       string          // why it ends before the source's last entry; empty if it does not
	unchecked  bool            // the base is a rescued snapshot, and no log has its chain hash
}

// merge follows the log of source backwards to the newest intact base. At an entry without an intact copy, it discards
// the later entries.
func merge(source *Stopped, copies []*Stopped, bases []base) (*merged, error) {
	m := &merged{source: source, copies: copies}
	slices.SortStableFunc(bases, func(a, b base) int { return cmp.Compare(b.Index, a.Index) })
	w := newWalk(source, copies)
	for {
		for ; len(bases) > 0 && bases[0].Index >= w.at; bases = bases[1:] {
			if m.canEndAt(w, bases[0]) {
				return m, m.finish(bases[0], w.parts)
			}
		}
		if w.at == 0 {
			return nil, errors.New(cmp.Or(m.hole, "there is no readable snapshot, and no usable bootstrap record"))
		}
		wanted, floor := w.at, raft.Index(0)
		if len(bases) > 0 {
			floor = bases[0].Index
		}
		if err := w.step(floor); err != nil {
			return nil, err
		}
		continuesHole := m.hole != "" && len(w.parts) == 0
		if !w.linked && !continuesHole {
			m.hole, w.parts = source.describeHole(wanted), nil
		}
	}
}

// mergeAll is merge with the bases of all copies. It takes a rescued or detached snapshot only to save more entries, and a
// detached one only if damage may hide the pointer to it.
func mergeAll(source *Stopped, copies []*Stopped) (*merged, error) {
	bases := allBases(source, copies)
	ordinary := slices.DeleteFunc(slices.Clone(bases), func(b base) bool { return b.isDetached() || b.isRescued() })
	m, err := merge(source, copies, ordinary)
	if err == nil && m.hole == "" {
		return m, nil
	}
	bases = slices.DeleteFunc(bases, func(b base) bool { return b.isDetached() && !b.mayHaveLostPointer() })
	fallback, fallbackErr := merge(source, copies, bases)
	savesMore := fallbackErr == nil && (err != nil || m.end.Before(fallback.end))
	if savesMore {
		return fallback, nil
	}
	return m, err
}

func (s *Stopped) describeHole(at raft.Index) string {
	return fmt.Sprintf("entry %d has no intact copy, and no readable snapshot covers it", at) + s.rescueAdvice()
}

// canEndAt reports whether b is intact, and the entries that w has found can be executed on it. If so, it sets m.unchecked.
func (m *merged) canEndAt(w *walk, b base) bool {
	mayBeOtherHistory := !w.linked && !w.trusts(b.owner)
	breaksChain := w.linked && b.Chain != w.chain && !b.isRescued()
	switch {
	case b.Index != w.at, mayBeOtherHistory, breaksChain:
		return false
	case b.Index == 0:
		return w.linked
	case b.isRescued() && slices.ContainsFunc(w.parts, part.mayFinishRollback): // See apply.RecoveryGroup.
		return false
	}
	confirmed := true
	var err error
	if b.isRescued() {
		if confirmed, err = w.checkRescued(b); err != nil {
			b.owner.noteDamage(err)
			return false
		}
	}
	if err = b.owner.VerifySnapshot(b.SnapshotMeta); err != nil {
		b.owner.noteDamage(fmt.Errorf("%s: %w", b.owner.Dir, err))
		return false
	}
	m.unchecked = !confirmed
	return true
}

func (p part) mayFinishRollback() bool {
	if p.Kind != raft.KindRollback {
		return false
	}
	step, err := decodeEntry(p, wire.DecodeRollback)
	return err != nil || step.Op == wire.RollbackFinish
}

// decodeEntry decodes the only entry of a membership's or a rollback's run.
func decodeEntry[T any](p part, decode func([]byte) (T, error)) (value T, err error) {
	err = p.Read(p.first, p.last+1, func(b raft.Block) (err error) {
		for body := range b.Entries() {
			value, err = decode(body)
		}
		return err
	})
	return value, err
}

func (m *merged) finish(b base, newestFirst []part) (err error) {
	m.base, m.parts = b, newestFirst
	slices.Reverse(m.parts)
	m.end, m.membership = wire.Position{Term: b.Term, Index: b.Index}, b.Membership
	for _, p := range m.parts {
		m.end = wire.Position{Term: p.Term, Index: p.last}
		if p.Kind != raft.KindMembership {
			continue
		}
		if m.membership, err = decodeEntry(p, wire.DecodeMembership); err != nil {
			return fmt.Errorf("%s: entry %d: %w", p.owner.Dir, p.first, err)
		}
	}
	if m.end.Term != m.source.LastTerm { // A committed entry has taken the place of a last entry that is damaged.
		m.hole = cmp.Or(m.hole, m.source.describeHole(m.source.Last))
	}
	return nil
}

// ownBases returns the states from which the server itself could start. Its log must have opened.
func (s *Stopped) ownBases() (bases []base) {
	files, err := apply.SalvageSnapshots(s.log, s.snapshots, s.Group, s.stored.State)
	if err != nil {
		s.noteDamage(fmt.Errorf("%s: %w", s.Dir, s.withOriginalPath(err)))
	}
	if s.stored.First == 1 {
		files = append(files, restore.EmptyState(s.Group, s.stored.Birth))
	}
	for _, meta := range files {
		bases = append(bases, base{meta, s})
	}
	return bases
}

// allBases returns the states of all copies, except those that a state check or an operator has rejected.
func allBases(source *Stopped, copies []*Stopped) (bases []base) {
	var replayFrom raft.Index
	for _, s := range copies {
		replayFrom = max(replayFrom, s.findings.ReplayFrom)
		if !s.stored.Birth.IsZero() {
			bases = append(bases, base{restore.EmptyState(s.Group, s.stored.Birth), s})
		}
		if s.Quarantined && s != source {
			continue
		}
		for _, group := range []raft.GroupID{s.Group, apply.RecoveryGroup(s.Group)} {
			files, err := s.snapshots.List(group)
			if err != nil {
				s.noteDamage(fmt.Errorf("%s: %w", s.Dir, err))
			}
			for _, meta := range files {
				bases = append(bases, base{meta, s})
			}
		}
	}
	return slices.DeleteFunc(bases, func(b base) bool {
		isTooOldToReplay := b.Index+1 < replayFrom
		wasReplaced := b.Index > 0 && b.Index < b.owner.findings.Replaced
		return isTooOldToReplay || wasReplaced
	})
}

// describe reports what each directory contributes.
func (m *merged) describe() (lines []string) {
	if m.base.Index > 0 {
		lines = append(lines, fmt.Sprintf("the snapshot of entry %d from %s", m.base.Index, m.base.owner.Dir))
	}
	if m.base.isRescued() {
		lines[0] += " (taken of the state machine's storage)"
	} else if m.base.isDetached() {
		lines[0] += " (no readable log confirms that snapshot, so check the state if an upgrade was under way)"
	}
	counts := make(map[*Stopped]raft.Index)
	for _, p := range m.parts {
		counts[p.owner] += p.last + 1 - p.first
	}
	for _, s := range m.copies {
		if counts[s] > 0 {
			lines = append(lines, fmt.Sprintf("%d of the entries %d to %d from %s", counts[s], m.base.Index+1, m.end.Index, s.Dir))
		}
	}
	return lines
}

func (m *merged) backup(to io.Writer) (backup.Info, error) {
	info := backup.Info{Cluster: m.source.Cluster, Server: m.source.Server, Taken: time.Now(), Snapshot: m.base.SnapshotMeta, Last: m.end.Index}
	if m.base.isRescued() {
		info.Snapshot.Group, info.Snapshot.Limits = m.source.Group, m.limits()
	}
	var stores []persistentlog.Snapshots
	var revoked revocation.List
	for _, s := range m.copies {
		info.History = cmp.Or(info.History, s.History)
		stores = append(stores, s.snapshots)
		if info.Snapshot.Group == raft.DefaultGroup { // A server of 0.11.0 has only its file.
			inFile, err := certs.ReadRevokedTokens(datadir.Dir(s.Dir).Path(datadir.RevokedName))
			if err != nil {
				return info, err
			}
			revoked = revoked.Merge(inFile)
		}
	}
	if err := restore.DescribeBackup(&info, revoked, stores...); err != nil {
		return info, err
	}
	w, err := backup.NewWriter(to, info)
	if err == nil && m.base.Index > 0 {
		err = m.base.owner.copySnapshot(w, m.base.SnapshotMeta)
	}
	if err != nil {
		return info, err
	}
	for _, p := range m.parts {
		if err := p.Read(p.first, p.last+1, w.WriteBlock); err != nil {
			return info, err
		}
	}
	return w.Close()
}

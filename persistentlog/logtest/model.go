package logtest

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// groupModel is the expected state of a group, in the simplest possible form: one element per entry, and no entry is
// ever compacted away. A log may keep some compacted entries, so the model has a lower and an upper bound for the first
// index.
type groupModel struct {
	bootstrap raft.Birth
	hard      raft.HardState
	commit    raft.Index
	snapshot  raft.SnapshotMeta

	baseIndex raft.Index // the index of entries[0]: 1, or the index after an installed snapshot
	baseChain uint64     // the chain hash before that index
	entries   []modelEntry
	// firstMin and firstMax bound the first index that the log may report. firstMin is the highest first index reported
	// since the log was opened. firstMax is the highest that the calls to Compact allow.
	firstMin, firstMax raft.Index
}

type modelEntry struct {
	term  raft.Term
	kind  raft.Kind
	time  int64
	body  []byte
	chain uint64 // the chain hash after this entry
}

func newGroupModel() *groupModel { return &groupModel{baseIndex: 1, firstMin: 1, firstMax: 1} }

func (m *groupModel) nextIndex() raft.Index { return m.baseIndex + raft.Index(len(m.entries)) }

func (m *groupModel) entryAt(index raft.Index) modelEntry { return m.entries[index-m.baseIndex] }

// chainBefore returns the chain hash before an index.
func (m *groupModel) chainBefore(index raft.Index) uint64 {
	if index == m.baseIndex {
		return m.baseChain
	}
	return m.entryAt(index - 1).chain
}

func (m *groupModel) termAt(index raft.Index) raft.Term {
	switch {
	case index >= m.baseIndex && index < m.nextIndex():
		return m.entryAt(index).term
	case index == m.snapshot.Index:
		return m.snapshot.Term
	}
	return 0
}

func (m *groupModel) clone() *groupModel {
	c := *m
	c.entries = slices.Clone(m.entries)
	return &c
}

func (m *groupModel) apply(u persistentlog.Update) {
	if u.Hard != nil {
		m.hard = *u.Hard
	}
	if u.Birth != nil {
		m.bootstrap = *u.Birth
	}
	if u.Installed {
		m.baseIndex, m.baseChain, m.entries = u.Snapshot.Index+1, u.Snapshot.Chain, nil
		m.firstMin, m.firstMax = m.baseIndex, m.baseIndex
		m.commit = min(m.commit, u.Snapshot.Index)
	}
	if u.Snapshot != nil {
		m.snapshot = *u.Snapshot
	}
	for _, b := range u.Blocks {
		m.entries = slices.Clip(m.entries[:b.First()-m.baseIndex])
		chain := b.Chain()
		for body := range b.Entries() {
			chain = raft.ChainNext(chain, b.Term(), b.Kind(), b.Time(), body)
			m.entries = append(m.entries, modelEntry{b.Term(), b.Kind(), b.Time(), body, chain})
		}
	}
	if u.Commit != 0 {
		m.commit = u.Commit
	}
}

// markReopened records that the log was reopened, after which compacted entries may reappear.
func (m *groupModel) markReopened() { m.firstMin = m.baseIndex }

// markCompacted records a call to Compact.
func (m *groupModel) markCompacted(through raft.Index) {
	m.firstMax = max(m.firstMax, min(through+1, m.nextIndex()))
}

// checkState compares the result of Load with the model, and records the log's current first index.
func (m *groupModel) checkState(got persistentlog.State) error {
	if got.First < m.firstMin || got.First > m.firstMax || got.First > got.Next {
		return fmt.Errorf("the log's first index is %d (next index %d), want a first index between %d and %d", got.First, got.Next, m.firstMin, m.firstMax)
	}
	want := persistentlog.State{
		Birth: m.bootstrap, Hard: m.hard, Commit: m.commit, First: got.First, Next: m.nextIndex(), Snapshot: m.snapshot,
		Time: m.snapshot.Time, Chain: m.snapshot.Chain,
	}
	for i := got.First; i < m.nextIndex(); i++ {
		e := m.entryAt(i)
		if n := len(want.Trail); n == 0 || want.Trail[n-1].Term != e.term {
			want.Trail = append(want.Trail, raft.TermRun{First: i, Term: e.term})
		}
		if e.kind == raft.KindMembership {
			want.Memberships = append(want.Memberships, Block(0, i, e.term, e.kind, e.time, m.chainBefore(i), e.body))
		}
		want.Time, want.Chain = e.time, e.chain
	}
	if len(got.Memberships) != len(want.Memberships) {
		return fmt.Errorf("got %d memberships in the log from %d to %d, want %d", len(got.Memberships), got.First, got.Next, len(want.Memberships))
	}
	for i, b := range got.Memberships {
		if err := m.checkBlocks([]raft.Block{b}, b.First(), want.Memberships[i].First()+1); err != nil || b.First() != want.Memberships[i].First() {
			return errors.Join(fmt.Errorf("got a membership at index %d, want one at index %d", b.First(), want.Memberships[i].First()), err)
		}
	}
	got.Memberships, want.Memberships = nil, nil
	if len(got.Trail) == 0 {
		got.Trail = nil
	}
	m.firstMin = got.First
	return diffStates(got, want)
}

// diffStates returns an error that names the first field in which two states differ.
func diffStates(got, want persistentlog.State) error {
	g, w := got.Birth, want.Birth
	if !g.Membership.Equal(w.Membership) || g.Limits != w.Limits || g.Complete != w.Complete {
		return fmt.Errorf("the bootstrap record is %+v, want %+v", got.Birth, want.Birth)
	}
	if !got.Snapshot.Membership.Equal(want.Snapshot.Membership) {
		return fmt.Errorf("membership of the snapshot is %+v, want %+v", got.Snapshot.Membership, want.Snapshot.Membership)
	}
	got.Birth, want.Birth = raft.Birth{}, raft.Birth{}
	got.Snapshot.Membership, want.Snapshot.Membership = raft.Membership{}, raft.Membership{}
	fields, wanted := reflect.ValueOf(got), reflect.ValueOf(want)
	for i := range fields.NumField() {
		if !reflect.DeepEqual(fields.Field(i).Interface(), wanted.Field(i).Interface()) {
			return fmt.Errorf("%s is %+v, want %+v", fields.Type().Field(i).Name, fields.Field(i), wanted.Field(i))
		}
	}
	return nil
}

// checkBlocks compares blocks with the model's entries, starting at index from. No block may extend past index to.
func (m *groupModel) checkBlocks(blocks []raft.Block, from, to raft.Index) error {
	next := from
	for _, b := range blocks {
		switch {
		case b.First() != next:
			return fmt.Errorf("a block begins at index %d, want %d", b.First(), next)
		case b.Next() > to || b.Next() > m.nextIndex():
			return fmt.Errorf("the block from %d to %d extends past the expected end %d", b.First(), b.Next(), min(to, m.nextIndex()))
		case b.First() < m.baseIndex:
			return fmt.Errorf("a block begins at index %d, but entry %d was dropped by an installed snapshot", b.First(), m.baseIndex-1)
		case b.Chain() != m.chainBefore(next):
			return fmt.Errorf("the chain hash before index %d is %x, want %x", next, b.Chain(), m.chainBefore(next))
		}
		parsed, err := raft.ParseBlock(b.Bytes())
		if err != nil {
			return fmt.Errorf("the block from %d to %d cannot be read: %w", b.First(), b.Next(), err)
		}
		if parsed.Meta() != b.Meta() {
			return fmt.Errorf("the block's metadata is %+v, but its bytes decode to %+v", b.Meta(), parsed.Meta())
		}
		for body := range parsed.Entries() {
			want := m.entryAt(next)
			if !bytes.Equal(body, want.body) || b.Term() != want.term || b.Kind() != want.kind || b.Time() != want.time {
				return fmt.Errorf("entry %d is %.40q (term %d, %s, time %d), want %.40q (term %d, %s, time %d)",
					next, body, b.Term(), b.Kind(), b.Time(), want.body, want.term, want.kind, want.time)
			}
			next++
		}
	}
	return nil
}

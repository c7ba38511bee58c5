package storetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Workload runs a seeded random sequence of saves, truncations, compactions and snapshot installations on three groups,
// until a Save fails. It tracks two expected states per group: the state after the last successful Save, and the state
// if the failed Save took effect.
type Workload struct {
	RNG                     *rand.Rand
	writers                 map[raft.GroupID]*Writer
	blocks                  map[raft.GroupID][]raft.Block // the saved blocks, from which a truncation point is chosen
	acknowledged, attempted map[raft.GroupID]expectedState
	// Crashing reports whether the disk's crash image is being captured or has been captured. A Save that returns after
	// that point may be missing from the image.
	Crashing func() bool
}

type expectedState struct {
	hard        raft.HardState
	first, next raft.Index
	chain       uint64
}

// NewWorkload returns the Workload for the given seed.
func NewWorkload(seed uint64) *Workload {
	return &Workload{
		RNG: rand.New(rand.NewPCG(seed, 3)), writers: map[raft.GroupID]*Writer{}, blocks: map[raft.GroupID][]raft.Block{},
		acknowledged: map[raft.GroupID]expectedState{}, attempted: map[raft.GroupID]expectedState{}, Crashing: func() bool { return false },
	}
}

// Step performs the next operation on l and returns its error.
func (h *Workload) Step(l persistentlog.PersistentLog) error {
	id := raft.GroupID(1 + h.RNG.IntN(3))
	if h.RNG.IntN(12) == 0 && h.acknowledged[id].next > 1 {
		return h.snapshotAndCompact(l, id)
	}
	updates := []persistentlog.Update{h.randomUpdate(id)}
	if h.RNG.IntN(3) == 0 {
		updates = append(updates, h.randomUpdate(id%3+1))
	}
	return h.save(l, updates)
}

func (h *Workload) save(l persistentlog.PersistentLog, updates []persistentlog.Update) error {
	if err := l.Save(updates); err != nil {
		return err
	}
	if h.Crashing() {
		return ErrDisk
	}
	for _, u := range updates {
		h.acknowledged[u.Group] = h.attempted[u.Group]
	}
	return nil
}

// randomUpdate returns an update that appends a few blocks, and sometimes replaces the last existing ones.
func (h *Workload) randomUpdate(id raft.GroupID) persistentlog.Update {
	w := h.writers[id]
	if w == nil {
		w = NewWriter(id)
		h.writers[id] = w
	}
	if kept := h.blocks[id]; len(kept) > 0 && h.RNG.IntN(4) == 0 {
		cut := h.RNG.IntN(min(3, len(kept))) + 1
		b := kept[len(kept)-cut]
		if b.First() > h.acknowledged[id].first {
			w.Next, w.Chain = b.First(), b.Chain()
			h.blocks[id] = kept[:len(kept)-cut]
		}
		w.Term++
	}
	u := persistentlog.Update{Group: id, Hard: &raft.HardState{Term: w.Term, Vote: raft.ServerID(w.Term%3 + 1)}}
	for range 1 + h.RNG.IntN(3) {
		u.Blocks = append(u.Blocks, w.Block(1+h.RNG.IntN(4), h.RNG.IntN(1<<(4+h.RNG.IntN(13)))))
	}
	h.blocks[id] = append(slices.Clone(h.blocks[id]), u.Blocks...)
	h.attempted[id] = expectedState{hard: *u.Hard, first: max(h.acknowledged[id].first, 1), next: w.Next, chain: w.Chain}
	return u
}

// snapshotAndCompact saves a pointer to a snapshot in the middle of the log, and compacts the log up to it.
func (h *Workload) snapshotAndCompact(l persistentlog.PersistentLog, id raft.GroupID) error {
	e := h.acknowledged[id]
	if e.next-e.first < 4 {
		return nil
	}
	at := e.first + (e.next-e.first)/2
	state, err := l.Load(id)
	if err != nil {
		return err
	}
	meta := raft.SnapshotMeta{Group: id, Index: at, Term: termAt(state, at), Chain: 1}
	h.attempted[id] = e
	if err := h.save(l, []persistentlog.Update{{Group: id, Snapshot: &meta}}); err != nil {
		return err
	}
	if err := l.Compact(id, at); err != nil {
		return err
	}
	e.first = at + 1
	h.acknowledged[id], h.attempted[id] = e, e
	h.blocks[id] = slices.DeleteFunc(slices.Clone(h.blocks[id]), func(b raft.Block) bool { return b.First() <= at })
	return nil
}

func termAt(s persistentlog.State, at raft.Index) (term raft.Term) {
	for _, run := range s.Trail {
		if run.First <= at {
			term = run.Term
		}
	}
	return term
}

// Check opens the log after a crash and verifies every group. All acknowledged saves must be intact, and the last
// attempted Save must be either fully present or absent.
func (h *Workload) Check(open func() (persistentlog.PersistentLog, error)) error {
	l, err := open()
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	for id := raft.GroupID(1); id <= 3; id++ {
		if err := h.checkGroup(l, id); err != nil {
			return errors.Join(fmt.Errorf("group %d: %w", id, err), l.Close())
		}
	}
	return l.Close()
}

func (h *Workload) checkGroup(l persistentlog.PersistentLog, id raft.GroupID) error {
	state, err := l.Load(id)
	if err != nil {
		return err
	}
	got := expectedState{hard: state.Hard, first: state.First, next: state.Next, chain: state.Chain}
	want, tried := h.acknowledged[id], h.attempted[id]
	// The log may begin earlier than expected, because a crash may undo a compaction. It must not begin later.
	if want.next > 0 && got.first > want.first {
		return fmt.Errorf("the log begins at %d, but only entries before %d were compacted", got.first, want.first)
	}
	got.first, want.first, tried.first = 0, 0, 0
	want.next, tried.next = max(want.next, 1), max(tried.next, 1) // A group that was never saved has Next 1.
	if got != want && got != tried {
		return fmt.Errorf("got %+v, want %+v or %+v", got, want, tried)
	}
	if state.First == state.Next {
		return nil
	}
	blocks, err := l.Blocks(id, state.First, state.Next, 1<<30)
	if err != nil {
		return err
	}
	if end := blocks[len(blocks)-1]; end.Next() != state.Next || end.ChainAfter() != state.Chain {
		return fmt.Errorf("the blocks end before index %d with chain hash %x, want %d and %x", end.Next(), end.ChainAfter(), state.Next, state.Chain)
	}
	return nil
}

// AdoptState makes the state that l recovered after a crash the expected state for the next process run, and closes l.
func (h *Workload) AdoptState(l persistentlog.PersistentLog) error {
	for id := raft.GroupID(1); id <= 3; id++ {
		state, err := l.Load(id)
		if err != nil {
			return err
		}
		e := expectedState{hard: state.Hard, first: state.First, next: state.Next, chain: state.Chain}
		h.acknowledged[id], h.attempted[id] = e, e
		h.blocks[id] = nil
		if state.Next > 1 {
			h.writers[id] = &Writer{Group: id, Next: state.Next, Term: state.Hard.Term, Chain: state.Chain}
		} else {
			delete(h.writers, id)
		}
	}
	return l.Close()
}

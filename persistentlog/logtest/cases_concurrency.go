package logtest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// chainHistory records every chain hash that was ever saved for each group and index, including those of replaced
// entries. A reader that runs concurrently with Save may see any of them.
type chainHistory struct {
	mu     sync.Mutex
	chains map[chainKey]bool
	done   bool
	err    error
}

type chainKey struct {
	group raft.GroupID
	index raft.Index
	chain uint64
}

func (h *chainHistory) addBlocks(blocks []raft.Block) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, b := range blocks {
		chain, index := b.Chain(), b.First()
		h.chains[chainKey{b.Group(), index, chain}] = true
		for body := range b.Entries() {
			chain = raft.ChainNext(chain, b.Term(), b.Kind(), b.Time(), body)
			index++
			h.chains[chainKey{b.Group(), index, chain}] = true
		}
	}
}

func (h *chainHistory) hasChain(group raft.GroupID, index raft.Index, chain uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.chains[chainKey{group, index, chain}]
}

func (h *chainHistory) fail(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.done = true
	h.err = errors.Join(h.err, err)
}

func (h *chainHistory) isDone() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.done
}

// concurrentGroups is the number of groups in testConcurrentAccess.
const concurrentGroups = 3

// testConcurrentAccess saves on one goroutine while others load, read and compact. Every result must be a consistent
// view of the log.
func testConcurrentAccess(s *harness) error {
	h := &chainHistory{chains: make(map[chainKey]bool)}
	for id := raft.GroupID(1); id <= concurrentGroups; id++ {
		b := addMixedBlocks(s.builderAtEnd(id))
		h.addBlocks(b.Blocks)
		if err := s.save(b.Update()); err != nil {
			return err
		}
	}
	var others sync.WaitGroup
	compactions := make(chan raft.SnapshotMeta, 1000)
	for seed := range uint64(2) {
		others.Go(func() { h.readUntilDone(s.log, seed) })
	}
	others.Go(func() {
		for p := range compactions {
			if err := s.log.Compact(p.Group, p.Index-1); err != nil {
				h.fail(fmt.Errorf("cannot compact group %d during saves: %w", p.Group, err))
			}
		}
	})
	err := s.saveDuringReads(h, compactions)
	close(compactions)
	h.fail(err)
	others.Wait()
	if h.err != nil {
		return h.err
	}
	return s.verifyAcrossRestarts()
}

func (s *harness) saveDuringReads(h *chainHistory, compactions chan<- raft.SnapshotMeta) error {
	for round := range raft.Term(200) {
		if h.isDone() {
			return nil
		}
		term := 10 + round
		var updates []persistentlog.Update
		var pointers []raft.SnapshotMeta
		for id := raft.GroupID(1); id <= concurrentGroups; id++ {
			b := s.builderAt(id, s.modelOf(id).nextIndex()-raft.Index(round%3))
			b.Commands(term, 10, 200, 3000).Single(term, raft.KindMembership).Commands(term, 7, 7)
			h.addBlocks(b.Blocks)
			u := b.Update()
			if round%8 == 7 {
				u.Snapshot = s.localSnapshot(id, b.Next-15)
				pointers = append(pointers, *u.Snapshot)
			}
			updates = append(updates, u)
		}
		if err := s.save(updates...); err != nil {
			return err
		}
		for _, p := range pointers {
			s.groups[p.Group].markCompacted(p.Index - 1)
			compactions <- p
		}
	}
	return nil
}

// readUntilDone calls Load and Blocks until the saving goroutine has finished.
func (h *chainHistory) readUntilDone(log persistentlog.PersistentLog, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 1))
	for !h.isDone() {
		id := raft.GroupID(1 + random.IntN(concurrentGroups))
		state, err := log.Load(id)
		if err == nil {
			err = h.checkLoad(id, state)
		}
		if err != nil {
			h.fail(fmt.Errorf("loading group %d during saves: %w", id, err))
			return
		}
		from := state.First + raft.Index(random.Uint64N(uint64(state.Next-state.First)))
		to := from + 1 + raft.Index(random.Uint64N(30))
		blocks, err := log.Blocks(id, from, to, 1<<random.IntN(16))
		switch {
		case errors.Is(err, persistentlog.ErrCompacted) || errors.Is(err, persistentlog.ErrUnavailable):
			continue
		case err == nil:
			err = h.checkBlocks(id, blocks, from, to)
		}
		if err != nil {
			h.fail(fmt.Errorf("reading blocks of group %d from index %d to %d during saves: %w", id, from, to, err))
			return
		}
	}
}

func (h *chainHistory) checkLoad(id raft.GroupID, state persistentlog.State) error {
	if _, err := persistentlog.NewGroupMetadata(state); err != nil {
		return err
	}
	if !h.hasChain(id, state.Next, state.Chain) {
		return fmt.Errorf("the log's final chain hash is %x (next index %d), but no save produced that hash at that index", state.Chain, state.Next)
	}
	return nil
}

func (h *chainHistory) checkBlocks(id raft.GroupID, blocks []raft.Block, from, to raft.Index) error {
	if len(blocks) == 0 {
		return fmt.Errorf("no block was returned, want at least one")
	}
	next, chain := from, blocks[0].Chain()
	for _, b := range blocks {
		if b.First() != next || b.Next() > to || b.Group() != id {
			return fmt.Errorf("got a block of group %d from %d to %d, want a block of group %d starting at %d", b.Group(), b.First(), b.Next(), id, next)
		}
		if b.Chain() != chain || !h.hasChain(id, next, chain) {
			return fmt.Errorf("the chain hash %x before index %d belongs to a different version of the log", b.Chain(), next)
		}
		if _, err := raft.ParseBlock(b.Bytes()); err != nil {
			return err
		}
		next, chain = b.Next(), b.ChainAfter()
	}
	if !h.hasChain(id, next, chain) {
		return fmt.Errorf("the chain hash before index %[2]d is %[1]x, but no save produced that hash at that index", chain, next)
	}
	return nil
}

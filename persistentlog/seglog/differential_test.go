package seglog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
)

// logPair is a segment log and an in-memory log that receive the same calls.
type logPair struct {
	rng        *rand.Rand
	disk       *vfs.MemFS
	segmentLog *Log
	memoryLog  *memlog.Log
	chains     map[raft.GroupID]map[raft.Index]uint64 // the chain hash before each index, as last saved
}

const logPairGroups = 5

func newLogPair(t *testing.T, seed uint64) *logPair {
	t.Helper()
	p := &logPair{
		rng: rand.New(rand.NewPCG(seed, 7)), disk: newFormattedDisk(t), memoryLog: memlog.New(storetest.Identity),
		chains: make(map[raft.GroupID]map[raft.Index]uint64),
	}
	p.segmentLog = mustOpen(t, p.disk)
	return p
}

// randomUpdate returns a random update that is valid for the group's state.
func (p *logPair) randomUpdate(id raft.GroupID, s persistentlog.State) persistentlog.Update {
	u := persistentlog.Update{Group: id}
	term := max(s.Hard.Term, s.Snapshot.Term, 1)
	if n := len(s.Trail); n > 0 {
		term = max(term, s.Trail[n-1].Term)
	}
	if p.rng.IntN(4) == 0 {
		term++
		u.Hard = &raft.HardState{Term: term, Vote: raft.ServerID(p.rng.IntN(3))}
	}
	if p.rng.IntN(25) == 0 {
		at := s.Snapshot.Index + 1 + raft.Index(p.rng.IntN(40))
		u.Snapshot = &raft.SnapshotMeta{Group: id, Index: at, Term: term, Chain: uint64(at) * 31, Time: int64(at)}
		u.Installed = true
		return u
	}
	from := s.Next
	if lowest := max(s.First, s.Commit+1, s.Snapshot.Index+1); lowest < from && p.rng.IntN(4) == 0 {
		from = lowest + raft.Index(p.rng.Uint64N(uint64(from-lowest)))
		term++
	}
	chains := p.chains[id]
	if chains == nil {
		chains = make(map[raft.Index]uint64)
		p.chains[id] = chains
	}
	chain := chains[from]
	if from == s.Next {
		chain = s.Chain
	}
	b := &logtest.Builder{Group: id, Next: from, Chain: chain}
	for range p.rng.IntN(4) {
		switch p.rng.IntN(5) {
		case 0:
			b.Single(term, raft.KindMembership)
		case 1:
			b.Single(term, raft.KindNoOp)
		default:
			b.Commands(term, make([]int, 1+p.rng.IntN(5))...)
			if p.rng.IntN(5) == 0 {
				b.Commands(term, p.rng.IntN(12_000))
			}
		}
	}
	u.Blocks = b.Blocks
	for _, block := range u.Blocks {
		at, chain := block.First(), block.Chain()
		for body := range block.Entries() {
			chains[at] = chain
			chain = raft.ChainNext(chain, block.Term(), block.Kind(), block.Time(), body)
			at++
		}
	}
	if len(u.Blocks) == 0 && s.Commit+1 < s.Next {
		u.Commit = s.Commit + 1 + raft.Index(p.rng.Uint64N(uint64(s.Next-s.Commit-1)))
		if at := max(s.Snapshot.Index, u.Commit/2); at > s.Snapshot.Index && at >= s.First {
			u.Snapshot = &raft.SnapshotMeta{Group: id, Index: at, Term: termAt(s, at), Chain: 9}
		}
	}
	return u
}

func termAt(s persistentlog.State, at raft.Index) (term raft.Term) {
	for _, run := range s.Trail {
		if run.First <= at {
			term = run.Term
		}
	}
	return term
}

// step makes the same random call on both logs.
func (p *logPair) step() error {
	id := raft.GroupID(1 + p.rng.IntN(logPairGroups))
	state, err := p.memoryLog.Load(id)
	if err != nil {
		return err
	}
	logs := [2]persistentlog.PersistentLog{p.memoryLog, p.segmentLog}
	var errs [2]error
	switch what := p.rng.IntN(100); {
	case what < 80:
		updates := []persistentlog.Update{p.randomUpdate(id, state)}
		if other := id%logPairGroups + 1; p.rng.IntN(3) == 0 {
			if state, err = p.memoryLog.Load(other); err != nil {
				return err
			}
			updates = append(updates, p.randomUpdate(other, state))
		}
		for i, l := range logs {
			errs[i] = l.Save(updates)
		}
	case what < 92:
		through := raft.Index(p.rng.Uint64N(uint64(state.Snapshot.Index) + 1))
		for i, l := range logs {
			errs[i] = l.Compact(id, through)
		}
	case what < 93:
		for i, l := range logs {
			errs[i] = l.Destroy(id)
		}
		delete(p.chains, id)
	default:
		return p.reopen(id)
	}
	return errors.Join(errs[:]...)
}

// reopen closes the segment log or simulates a power failure, and then opens the log again.
func (p *logPair) reopen(id raft.GroupID) (err error) {
	left := p.disk
	if p.rng.IntN(2) == 0 {
		nothing := []persistentlog.Update{{Group: id}} // An empty save makes earlier compactions durable.
		if err := errors.Join(p.segmentLog.Save(nothing), p.memoryLog.Save(nothing)); err != nil {
			return err
		}
		left = p.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: p.rng.IntN(101), RNG: p.rng})
	}
	if err := p.segmentLog.Close(); err != nil { // Close also makes compactions durable.
		return err
	}
	p.disk = left
	p.segmentLog, err = Open(storetest.Dir, testOptions(p.disk))
	return err
}

// compare checks that every group is the same in both logs.
func (p *logPair) compare() error {
	want, err := p.memoryLog.Groups()
	if err != nil {
		return err
	}
	got, err := p.segmentLog.Groups()
	if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		return fmt.Errorf("groups are %v, want %v: %w", got, want, err)
	}
	for _, id := range want {
		if err := p.compareGroup(id); err != nil {
			return fmt.Errorf("group %d: %w", id, err)
		}
	}
	return nil
}

func (p *logPair) compareGroup(id raft.GroupID) error {
	want, err := p.memoryLog.Load(id)
	if err != nil {
		return err
	}
	got, err := p.segmentLog.Load(id)
	if err != nil {
		return err
	}
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", want) {
		return fmt.Errorf("state is %+v, want %+v", got, want)
	}
	if want.First == want.Next {
		return nil
	}
	from := want.First + raft.Index(p.rng.Uint64N(uint64(want.Next-want.First)))
	to := from + 1 + raft.Index(p.rng.Uint64N(uint64(want.Next-from)))
	a, err := p.memoryLog.Blocks(id, from, to, 1<<30)
	if err != nil {
		return err
	}
	b, err := p.segmentLog.Blocks(id, from, to, 1<<30)
	if err != nil {
		return err
	}
	if x, y := formatEntries(a), formatEntries(b); x != y {
		return fmt.Errorf("entries from %d to %d differ", from, to)
	}
	return nil
}

// formatEntries returns the entries of the blocks as text that does not depend on block boundaries.
func formatEntries(blocks []raft.Block) string {
	var text []byte
	for _, b := range blocks {
		at := b.First()
		for body := range b.Entries() {
			text = fmt.Appendf(text, "%d %d %d %d %q\n", at, b.Term(), b.Kind(), b.Time(), body)
			at++
		}
	}
	return string(text)
}

// The test makes the same random calls on both logs and compares their contents.
func TestSegmentLogMatchesTheMemoryLogOnRandomCalls(t *testing.T) {
	slowtest.Mark(t)
	moved, rotated := uint64(0), 0
	for seed := *firstSeed; seed < *firstSeed+uint64(max(*tortureRuns/10, 5)); seed++ {
		p := newLogPair(t, seed)
		for call := range 400 {
			require.NoError(t, p.step(), "seed %d call %d", seed, call)
			if call%8 == 0 {
				require.NoError(t, p.compare(), "seed %d call %d", seed, call)
			}
		}
		s := p.segmentLog.Stats()
		moved += s.BytesMoved
		rotated += int(p.segmentLog.newestSegment().number)
		require.NoError(t, p.segmentLog.Close())
	}
	t.Logf("%d bytes moved, %d segments", moved, rotated)
	require.Greater(t, rotated, 50)
}

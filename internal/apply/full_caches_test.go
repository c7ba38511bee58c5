package apply

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// sizedBuild is a replica whose results have at most a size of its own.
type sizedBuild struct {
	*Applier
	kind    string
	machine *sizedResults
	stored  *durableSizedResults // nil unless the machine is durable
}

func newSizedBuilds(t *testing.T, random *rand.Rand, bound func() int) (builds []sizedBuild) {
	add := func(kind string, m statemachine.StateMachine, own *sizedResults, stored *durableSizedResults) {
		builds = append(builds, sizedBuild{New(t.Context(), Config{Group: 1, Machine: m}), kind, own, stored})
	}
	batches := func() batchSizedResults { return batchSizedResults{sizedResults{bound: bound()}} }
	plain, batching, bounded := &sizedResults{bound: bound()}, batches(), &boundedSizedResults{batches()}
	partial := &partialSizedResults{batchSizedResults: batches(), limit: 1 + random.IntN(100), random: random}
	durable := &durableSizedResults{batches(), map[string][]byte{}}
	add("plain", plain, plain, nil)
	add("batches", &batching, &batching.sizedResults, nil)
	add("bounded", bounded, &bounded.sizedResults, nil)
	add("partial", partial, &partial.sizedResults, nil)
	add("durable", durable, &durable.sizedResults, durable)
	return builds
}

func (h *logGenerator) rise(level uint64) raft.Block {
	return h.blockOf(raft.KindUpgrade, wire.AppendUpgrade(nil, wire.Rules{Level: level, Version: 1}, nil))
}

func (h *logGenerator) blockOf(kind raft.Kind, bodies ...[]byte) raft.Block {
	buf := make([]byte, raft.BlockHeaderSize)
	for _, body := range bodies {
		buf = raft.AppendEntry(buf, body)
	}
	b := raft.NewBlock(raft.BlockMeta{Group: 1, First: h.next, Count: uint32(len(bodies)), Term: 1, Kind: kind, Time: h.time, Chain: h.chain}, buf)
	h.next, h.chain = b.Next(), b.ChainAfter()
	return b
}

// execute returns the outcome of each entry that has one.
func (b sizedBuild) execute(t *testing.T, limits raft.GroupLimits, blocks ...raft.Block) map[raft.Index]*string {
	outcomes := map[raft.Index]*string{}
	batch := &Batch{Bootstrap: &raft.Birth{Limits: limits}, From: blocks[0].First(), To: blocks[len(blocks)-1].Next()}
	for _, block := range blocks {
		batch.Blocks = append(batch.Blocks, ChainedBlock{block, block.ChainAfter()})
		for i := block.First(); i < block.Next() && block.Kind() == raft.KindCommand; i++ {
			outcomes[i] = new(string)
			batch.Waiters = append(batch.Waiters, Waiter{Index: i, Term: 1, Done: outcomeRecorder{outcomes[i]}})
		}
	}
	done, err := b.Execute(batch)
	require.NoError(t, err)
	require.True(t, done)
	return outcomes
}

// restoreSessions passes the sessions through their stored form, as a restart does.
func (b sizedBuild) restoreSessions(t *testing.T) {
	if b.stored == nil {
		b.sessions.restore(b.sessions.capture())
		return
	}
	var records []statemachine.Record
	for key, value := range b.stored.records {
		records = append(records, statemachine.Record{Key: []byte(key), Value: value})
	}
	records, _, _, err := takeRuleRecords(records)
	require.NoError(t, err)
	_, images, err := decodeRecords(records)
	require.NoError(t, err)
	b.sessions.restore(images)
}

// requireLeaderDecision compares FullCacheError with the rule in its plain form.
func (b sizedBuild) requireLeaderDecision(t *testing.T, c wire.Command) (isBusy bool) {
	bytes, precedesResult := 0, false
	if s := b.sessions.byID[c.Session]; s != nil {
		for _, r := range s.results.all {
			precedesResult = precedesResult || c.Sequence <= r.Sequence
			if r.Sequence >= c.Floor {
				bytes += len(r.Result)
			}
		}
	}
	isBusy = bytes >= int(b.sessions.limits.SessionResultBytes) && !precedesResult && c.Sequence != c.Floor
	err := b.FullCacheError(c)
	require.Equal(t, isBusy, err != nil, "%s: %+v: %v", b.kind, c, err)
	if isBusy {
		require.Equal(t, wire.CodeBusy, wire.CodeOf(err))
		require.True(t, b.HasFullCaches())
	}
	return isBusy
}

func TestBuildsWithResultsOfDifferentSizesExecuteTheSameCommands(t *testing.T) {
	first, busy := testcluster.Seed(t), 0
	for seed := first; seed < first+30; seed++ {
		h := newLogGenerator(seed)
		builds := newSizedBuilds(t, h.random, func() int { return 1 + h.random.IntN(int(h.limits.ResultBytesMax)+3) })
		model := &releasedSessions{limits: h.limits}
		model.limits.SessionResultBytes = math.MaxInt32
		var want []uint64
		var commands []wire.Command
		follow := func(kind raft.Kind, index raft.Index, body []byte) {
			model.expire(h.time)
			execute := func() []byte {
				want = append(want, uint64(index))
				return nil
			}
			if c, err := wire.DecodeCommand(body); kind == raft.KindCommand && c.Session == 0 {
				require.NoError(t, err)
				execute()
			} else if kind == raft.KindCommand {
				commands = append(commands, c)
				_, _ = model.command(c, index, h.time, execute) // Only the execution matters.
			} else if e, _ := wire.DecodeSessionEntry(body); kind == raft.KindSession {
				_, _ = model.session(e, index, h.time)
			}
		}
		blocks := []raft.Block{h.rise(wire.LevelSeals)}
		for step := range 25 {
			for range 1 + h.random.IntN(4) {
				blocks = append(blocks, h.block(follow))
			}
			for _, b := range builds {
				b.execute(t, h.limits, blocks...)
				require.True(t, slices.Equal(want, b.machine.executed), "%s, seed %d, step %d", b.kind, seed, step)
				if h.random.IntN(5) == 0 {
					b.restoreSessions(t)
				}
				for _, c := range commands[max(0, len(commands)-10):] {
					c.Sequence += h.random.Uint64N(4)
					if b.requireLeaderDecision(t, c) {
						busy++
					}
				}
			}
			blocks = nil
		}
		for _, b := range builds {
			b.sessions.expire(math.MaxInt64)
			require.False(t, b.HasFullCaches(), "%s lists a session that has ended", b.kind)
		}
	}
	require.Positive(t, busy)
}

// After error 109 for a command at its floor, a client sends that command under a new number. Delayed attempts may follow.
func TestNumberThatLevel3HasRefusedIsNotExecutedAtLevel4(t *testing.T) {
	first, refused := testcluster.Seed(t), formatOutcome(nil, wire.ErrSequence)
	delayedAttempts := 0
	for seed := first; seed < first+60; seed++ {
		h := newLogGenerator(seed)
		h.limits.SessionResultBytes = 1 + h.random.Uint32N(h.limits.ResultBytesMax)
		builds := newSizedBuilds(t, h.random, func() int { return 255 })
		blocks, commands := []raft.Block{h.rise(wire.LevelSeals - 1)}, map[raft.Index]wire.Command{}
		for range 12 {
			blocks = append(blocks, h.block(func(kind raft.Kind, index raft.Index, body []byte) {
				if c, err := wire.DecodeCommand(body); err == nil && kind == raft.KindCommand && c.Session != 0 {
					commands[index] = c
				}
			}))
		}
		var outcomes map[raft.Index]*string
		for _, b := range builds {
			outcomes = b.execute(t, h.limits, blocks...)
			require.False(t, b.HasFullCaches(), "below level 4, the log refuses")
		}
		var delayed [][]byte
		for i := raft.Index(1); i < h.next; i++ {
			if c, ok := commands[i]; ok && c.Sequence == c.Floor && *outcomes[i] == refused {
				delayed = append(delayed, wire.AppendCommand(nil, c))
			}
		}
		if len(delayed) == 0 {
			continue
		}
		delayedAttempts += len(delayed)
		rise, attempts := h.rise(wire.LevelSeals), h.blockOf(raft.KindCommand, delayed...)
		for _, b := range builds {
			executed := len(b.machine.executed)
			b.execute(t, h.limits, rise)
			if seed%2 == 0 {
				b.restoreSessions(t)
			}
			b.execute(t, h.limits, attempts)
			require.Len(t, b.machine.executed, executed, "%s, seed %d", b.kind, seed)
		}
	}
	require.Positive(t, delayedAttempts)
}

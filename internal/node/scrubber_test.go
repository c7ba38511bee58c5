package node

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// flawedLog has the entries from first to 9 in group 7, of which entry 5 is damaged. Group 1 is empty.
type flawedLog struct {
	persistentlog.PersistentLog
	first, reads atomic.Uint64
}

func (l *flawedLog) firstIndex() raft.Index { return raft.Index(l.first.Load()) }

func (l *flawedLog) Groups() ([]raft.GroupID, error) { return []raft.GroupID{1, 7}, nil }

func (l *flawedLog) Load(group raft.GroupID) (persistentlog.State, error) {
	if group != 7 {
		return persistentlog.State{First: 1, Next: 1}, nil
	}
	return persistentlog.State{First: l.firstIndex(), Next: 10}, nil
}

func (l *flawedLog) Blocks(_ raft.GroupID, from, _ raft.Index, _ int) ([]raft.Block, error) {
	l.reads.Add(1)
	if from == 5 {
		return nil, persistentlog.ErrDamaged
	}
	return []raft.Block{raft.Blank(raft.BlockMeta{First: from, Count: 1})}, nil
}

func TestScrubberReportsWhenTheDamagedEntryIsCompacted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		log, reports := new(flawedLog), make(chan error, 8)
		log.first.Store(1)
		s := startScrubber(log, log.firstIndex, func(damage error) { reports <- damage })
		defer func() { require.NoError(t, s.stop()) }()
		require.ErrorIs(t, <-reports, persistentlog.ErrDamaged)
		time.Sleep(time.Minute)
		require.EqualValues(t, 5, log.reads.Load(), "an unchanged log is not read again")
		log.first.Store(5)
		time.Sleep(time.Minute)
		require.Empty(t, reports)
		log.first.Store(6)
		time.Sleep(time.Minute)
		require.Len(t, reports, 1)
		require.NoError(t, <-reports)
	})
}

// vanishingLog loses group 7 during the first read, which then fails as if the entries were damaged.
type vanishingLog struct {
	flawedLog
	after persistentlog.State
}

func (l *vanishingLog) Load(group raft.GroupID) (persistentlog.State, error) {
	if l.reads.Load() > 0 {
		return l.after, nil
	}
	return l.flawedLog.Load(group)
}

func TestScrubberTakesNoErasureForDamage(t *testing.T) {
	for name, after := range map[string]persistentlog.State{"destroyed": {First: 1, Next: 1}, "erased": {First: 10, Next: 10}} {
		log := &vanishingLog{after: after}
		log.first.Store(5)
		require.NoError(t, readWholeLog(t.Context(), log), name)
		require.EqualValues(t, 1, log.reads.Load(), name)
	}
}

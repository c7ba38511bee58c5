//go:build unix

package tables

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
)

type session struct {
	User  string
	Due   int64
	Agent string
}

type userKey struct{ User, Token string }

type dueKey struct {
	Due   int64
	Token string
}

// sessions has two tables for indexes by hand. They stay empty in the other programs.
type sessions struct {
	Rows   oarlock.Table[string, session]
	ByUser oarlock.Table[userKey, struct{}]
	ByDue  oarlock.Table[dueKey, struct{}]
}

var (
	byUser = oarlock.NewIndex(func(_ string, s session) []string { return []string{s.User} })
	byDue  = oarlock.NewIndex(func(_ string, s session) []int64 { return []int64{s.Due} })
)

func (s *sessions) keepIndexes() { s.Rows = oarlock.Indexed(byUser, byDue) }

func (s *sessions) put(token string, next session) { s.Rows.Put(token, next) }

// putByHand writes an index only if its key changes.
func (s *sessions) putByHand(token string, next session) {
	old, existed := s.Rows.Get(token)
	s.Rows.Put(token, next)
	if !existed || old.User != next.User {
		s.ByUser.Delete(userKey{old.User, token})
		s.ByUser.Put(userKey{next.User, token}, struct{}{})
	}
	if !existed || old.Due != next.Due {
		s.ByDue.Delete(dueKey{old.Due, token})
		s.ByDue.Put(dueKey{next.Due, token}, struct{}{})
	}
}

// A sessionProgram keeps sessions in one way.
type sessionProgram struct {
	traits []trait
	put    func(*sessions, string, session)
}

var (
	withoutIndexes = sessionProgram{nil, (*sessions).put}
	indexedByHand  = sessionProgram{nil, (*sessions).putByHand}
	indexed        = sessionProgram{[]trait{indexedProgram}, (*sessions).put}
)

const sessionCount = 1_000_000

func (p sessionProgram) putNumber(s *sessions, n int, due int64) {
	p.put(s, fmt.Sprintf("token-%010d", n), session{fmt.Sprintf("user-%06d", n*7919%100_003), due, "Mozilla/5.0 (X11; Linux x86_64)"})
}

func (p sessionProgram) fill(s *sessions, count int) {
	for n := range count {
		p.putNumber(s, n, int64(n)*104729%sessionCount)
	}
}

func (p sessionProgram) snapshot(b *testing.B, count int) []byte {
	m := newMachine[sessions]()
	require.NoError(b, m.write(func(s *sessions) { p.fill(s, count) }))
	return m.save(b)
}

// restored returns a machine with the rows of a snapshot, and the processor time of its restore. free ends its use.
func (p sessionProgram) restored(b *testing.B, snapshot []byte, storage string) (m *machine[*sessions], nanos float64, free func()) {
	m, free = newMachine[sessions](p.traits...), func() {}
	if storage == "disk" {
		disk, database, err := diskrows.Open(b.TempDir(), diskrows.Options{})
		require.NoError(b, err)
		m.SetRowStore(disk)
		free = func() { require.NoError(b, database.Close()) }
	}
	runtime.GC()
	return m, processorNanos(b, func() { require.NoError(b, m.load(snapshot, m.Schema())) }), free
}

func (p sessionProgram) restoreNanos(b *testing.B, snapshot []byte, storage string) func() float64 {
	return func() float64 {
		_, nanos, free := p.restored(b, snapshot, storage)
		free()
		return nanos
	}
}

// renewNanos renews random sessions, which changes one of their two keys.
func (p sessionProgram) renewNanos(b *testing.B, m *machine[*sessions], lastDue *int64) func() float64 {
	return repeated(b, 2000, func() error {
		*lastDue++
		return m.write(func(s *sessions) { p.putNumber(s, rand.IntN(sessionCount), *lastDue) })
	})
}

// pauseNanos does what commands wait for in a state check and a snapshot.
func pauseNanos(b *testing.B, m *machine[*sessions]) func() float64 {
	return repeated(b, 500, func() error {
		m.StateHash()
		captured, err := m.Snapshot()
		if err != nil {
			return err
		}
		return captured.Close()
	})
}

// repeated returns a function that measures the mean processor time of work.
func repeated(b *testing.B, count int, work func() error) func() float64 {
	return func() float64 {
		var err error
		nanos := processorNanos(b, func() {
			for i := 0; i < count && err == nil; i++ {
				err = work()
			}
		})
		require.NoError(b, err)
		return nanos / float64(count)
	}
}

// reportRatio alternates two measurements, because the speed of a machine drifts. It reports their median ratio.
func reportRatio(b *testing.B, unit string, rounds int, measured, reference func() float64) {
	var ratios, times []float64
	for range rounds {
		nanos := measured()
		ratios, times = append(ratios, nanos/reference()), append(times, nanos)
	}
	slices.Sort(ratios)
	slices.Sort(times)
	b.ReportMetric(ratios[rounds/2], unit)
	b.Logf("%s: from %.2f to %.2f; the dividend takes %v", unit, ratios[0], ratios[rounds-1], time.Duration(times[rounds/2]))
}

// BenchmarkIndexes compares the processor time of programs with a million rows. Run it with -benchtime 1x.
func BenchmarkIndexes(b *testing.B) {
	plain, withTables := withoutIndexes.snapshot(b, sessionCount), indexedByHand.snapshot(b, sessionCount)
	for _, storage := range []string{"memory", "disk"} {
		b.Run(storage, func(b *testing.B) {
			reportRatio(b, "restore/by-hand", 3, indexed.restoreNanos(b, plain, storage), indexedByHand.restoreNanos(b, withTables, storage))
			start := func(p sessionProgram, snapshot []byte) *machine[*sessions] {
				m, _, free := p.restored(b, snapshot, storage)
				b.Cleanup(free)
				return m
			}
			none, hand, derived := start(withoutIndexes, plain), start(indexedByHand, withTables), start(indexed, plain)
			lastDue := int64(sessionCount)
			renew := indexed.renewNanos(b, derived, &lastDue)
			reportRatio(b, "write/by-hand", 41, renew, indexedByHand.renewNanos(b, hand, &lastDue))
			renewAs := func(declared trait) func() float64 {
				return func() float64 {
					require.NoError(b, derived.ChangeSchema(newMachine[sessions](declared).Schema()))
					return renew()
				}
			}
			reportRatio(b, "atomic/not-atomic", 41, renewAs(atomicProgram), renewAs(plainProgram))
			reportRatio(b, "pause/no-index", 21, pauseNanos(b, derived), pauseNanos(b, none))
		})
	}
}

// BenchmarkTenTimesTheRows divides the processor time for a million rows by that for 100,000. Run it with -benchtime 1x.
func BenchmarkTenTimesTheRows(b *testing.B) {
	restore := func(count int) func() float64 {
		return indexed.restoreNanos(b, withoutIndexes.snapshot(b, count), "memory")
	}
	reportRatio(b, "restore", 3, restore(sessionCount), restore(sessionCount/10))
	undo := func(count int) func() float64 {
		return func() float64 {
			m := newMachine[sessions](indexedProgram, atomicProgram)
			runtime.GC()
			return processorNanos(b, func() { require.Error(b, m.refuse(errRefused, func(s *sessions) { indexed.fill(s, count) })) })
		}
	}
	reportRatio(b, "undone-command", 1, undo(sessionCount), undo(sessionCount/10))
}

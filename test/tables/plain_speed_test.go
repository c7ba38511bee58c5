//go:build unix

package tables

import (
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// This file needs nothing that release 0.8.0 lacks. Copy it into a checkout of a release to compare the two.

// processorNanos returns the processor time of all threads during work. Other processes change that little.
func processorNanos(b *testing.B, work func()) float64 {
	var before, after syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &before))
	work()
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &after))
	return float64(after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano())
}

// BenchmarkPlainCommands runs models without indexes or atomic commands. Their states fit into the processor's cache, so
// any added work shows.
func BenchmarkPlainCommands(b *testing.B) {
	type inMap struct{ Counts map[string]int }
	type inTable struct {
		Counts oarlock.Table[string, int]
		Expiry oarlock.Timers
	}
	withMap := oarlock.NewModel(&inMap{map[string]int{}}, func(s *inMap, _ oarlock.Entry, word string) (int, error) {
		s.Counts[word]++
		return s.Counts[word], nil
	})
	withTable := oarlock.NewModel(&inTable{}, func(s *inTable, e oarlock.Entry, word string) (next int, _ error) {
		count, _ := s.Counts.Get(word)
		s.Counts.Put(word, count+1)
		s.Expiry.Set(e, "", 1)
		for _, next = range s.Counts.From(word) {
			break
		}
		return next, nil
	}).OnTimer("Expiry", func(*inTable, oarlock.Entry, string) {})
	commands := make([][]byte, 1000)
	for i := range commands {
		commands[i] = withMap.Encode(strconv.Itoa(i * 7919))
	}
	for name, m := range map[string]oarlock.StateMachine{"map": withMap.New(), "table": withTable.New()} {
		b.Run(name, func(b *testing.B) {
			nanos := processorNanos(b, func() {
				for i := 0; b.Loop(); i++ {
					m.Apply(oarlock.Entry{Command: commands[i%len(commands)]})
				}
			})
			b.ReportMetric(nanos/float64(b.N), "cpu-ns/op")
		})
	}
}

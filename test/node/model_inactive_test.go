package oarlock_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

func TestShowInactiveFieldsChangesReadsButNeitherSchemaNorHash(t *testing.T) {
	type (
		oldState struct{ Sum int }
		state    struct{ Sum, Last int }
	)
	before := oarlock.NewModel(&oldState{}, func(*oldState, oarlock.Entry, int) (int, error) { return 0, nil })
	active := statemachine.Schema{Items: before.New().(statemachine.Typed).Schema(), Level: 2}
	newModel := func() *oarlock.Model[*state, int, int] {
		m := oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, n int) (int, error) {
			s.Sum, s.Last = s.Sum+n, n
			return s.Sum, nil
		})
		m.Query = func(s *state, _ []byte) ([]byte, error) { return fmt.Append(nil, *s), nil }
		return m
	}
	hiding, showing := newModel().New().(modelMachine), newModel().ShowInactiveFields().New().(modelMachine)
	for want, machine := range map[string]modelMachine{"{5 0}": hiding, "{5 5}": showing} {
		require.NoError(t, machine.SetSchema(active))
		machine.Apply(oarlock.Entry{Index: 1, Command: before.Encode(5)})
		got, err := machine.Query(nil)
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	}
	require.Equal(t, hiding.Schema(), showing.Schema())
	require.Equal(t, hiding.StateHash(), showing.StateHash())
	require.Regexp(t, "commands have written to state.Last", showing.(statemachine.Inspector).Inspect().Notes)
}

type (
	purseBefore struct {
		Sum    int
		Timers oarlock.Timers
		Lent   map[int]bool
	}
	purse struct {
		Sum    int
		Timers oarlock.Timers
		Lent   map[int]bool
		Seen   map[int]bool
		Limits []int
		Calls  int
	}
)

// add behaves like the previous program only while it sees the initial values of the new fields.
func (p *purse) add(n int) {
	if !p.Seen[n] && p.Calls == 0 && p.Limits[0] == 9 {
		p.Sum += n
	}
	if n == 0 {
		p.Lent = p.Seen // This must not let a later command write to the active field.
		return
	}
	p.Seen[n], p.Calls, p.Limits[0] = true, p.Calls+1, n
}

func TestNoCommandTimerOrReadSeesAnEarlyWriteToAnOuterField(t *testing.T) {
	before := oarlock.ModelOf(&purseBefore{}).OnTimer("Timers", func(*purseBefore, oarlock.Entry, string) {})
	after := oarlock.NewModel(&purse{Limits: []int{9}}, func(p *purse, e oarlock.Entry, n int) (int, error) {
		p.add(n)
		p.Timers.Set(e, fmt.Sprint(e.Index), 5)
		return p.Sum, nil
	}).OnTimer("Timers", func(p *purse, _ oarlock.Entry, _ string) { p.add(1) }).ShowInactiveFields()
	after.Query = func(p *purse, _ []byte) ([]byte, error) {
		return fmt.Append(nil, p.Sum, p.Lent, p.Seen, p.Limits, p.Calls), nil
	}
	m := after.New().(modelMachine)
	isInactive := func(item string) bool {
		return strings.HasPrefix(item, "state.") && !slices.Contains(before.New().(statemachine.Typed).Schema(), item)
	}
	require.NoError(t, m.SetSchema(statemachine.Schema{Items: slices.DeleteFunc(m.Schema(), isInactive), Level: 3}))
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	var sum int
	var now int64
	var due []int64
	for index := range uint64(200) {
		n := r.IntN(3)
		now += r.Int64N(4)
		for ; len(due) > 0 && due[0] <= now; due = due[1:] {
			sum++
		}
		sum, due = sum+n, append(due, now+5)
		m.Apply(oarlock.Entry{Index: index + 1, Time: now, Command: after.Encode(n)})
		got, err := m.Query(nil)
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(sum, " map[] map[] [9] 0"), string(got))
	}
	notes := m.(statemachine.Inspector).Inspect().Notes
	require.Len(t, notes, 3)
	require.Contains(t, notes[0], "wrote to state.Calls before it was active were discarded")
}

package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

func TestLedgerAcceptsOnlyStatesThatTheClusterCanHaveHad(t *testing.T) {
	t.Parallel()
	at := func(n int) ledgerMoment { return ledgerMoment{time.Unix(int64(n), 0), raft.Index(n)} }
	second := func(n int) cut { return cutAt(at(n).time) }
	l := newLedger()
	write := func(began, ended, length int, err error) { l.end(l.begin(at(began)), at(ended), length*wordBytes, err) }
	write(10, 11, 1, nil)
	write(20, 21, 0, client.ErrNotSent)
	write(30, 31, 0, client.ErrUnknown) // executed
	write(40, 41, 3, nil)
	write(50, 51, 0, client.ErrUnknown) // not executed
	for text, state := range map[string][]int{
		"lacks the acknowledged write 3": {0, 2},
		"lacks the acknowledged write 0": {2, 0, 3},
		"was refused":                    {0, 1, 3},
		"twice":                          {0, 2, 3, 2},
		"nobody made":                    {0, 2, 3, 9},
	} {
		require.ErrorContains(t, l.observe(state, second(60)), text)
	}
	require.NoError(t, l.observe([]int{0, 2, 3}, second(60)))
	require.ErrorContains(t, l.check([]int{0, 2, 3, 4}, second(60)), "which the cluster lacks")

	// A rollback to the first write runs from 70 to 80. Write 5 is executed before it, and write 6 after it.
	write(71, 72, 4, nil)
	write(73, 74, 2, nil)
	write(90, 91, 3, nil)
	require.NoError(t, l.branch([]int{0}, at(70), at(80), []int{0, 6, 7}))
	require.ErrorContains(t, l.observe([]int{0, 6, 7, 4}, second(100)), "belongs to timeline 0")
	require.NoError(t, l.observe([]int{0, 6, 7}, second(100)))

	for _, c := range []struct {
		state []int
		cut   cut
		right bool
	}{
		{nil, second(11), true},
		{nil, second(12), false},
		{[]int{0}, second(9), false},
		{[]int{0}, second(35), true},
		{[]int{0, 2}, second(35), true},
		{[]int{0, 4}, second(55), false},
		{[]int{0, 2}, cut{index: 40}, true},
		{[]int{0, 2}, cut{index: 41}, false},
		{[]int{0, 2, 3}, cut{index: 40}, false},
		{[]int{0, 2, 3, 5}, second(75), true},
		{[]int{0, 6}, second(75), true},
		{[]int{0}, second(65), false},
		{[]int{0, 2, 3, 5}, second(85), false},
	} {
		err := l.check(c.state, c.cut)
		require.Equal(t, c.right, err == nil, "%v at %s: %v", c.state, c.cut, err)
	}
}

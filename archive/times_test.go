package archive

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestWrongClockCostsOnlyItsOwnMoments(t *testing.T) {
	slowtest.Mark(t)
	for _, wrong := range []time.Duration{-87600 * time.Hour, -time.Minute, time.Minute, 8 * time.Hour} {
		for _, whose := range []string{"leader", "follower", "idle follower", "all"} {
			t.Run(fmt.Sprint(whose, wrong), func(t *testing.T) {
				play(t, func(s scene) { checkWrongClock(s, whose, wrong) })
			})
		}
	}
}

func checkWrongClock(s scene, whose string, wrong time.Duration) {
	c, began := s.cluster, time.Now()
	p := s.start(Options{FullInterval: 8 * time.Minute})
	c.write(2*time.Second, 80*time.Second)
	c.with(func() {
		switch whose {
		case "leader":
			c.offset, c.readError = wrong, -wrong
		case "all":
			c.offset = wrong
		default:
			c.readError = wrong
		}
	})
	if whose == "idle follower" {
		time.Sleep(12 * time.Second)
	} else {
		c.write(time.Second, 12*time.Second)
	}
	c.with(func() { c.offset, c.readError = 0, 0 })
	c.write(2*time.Second, 80*time.Second)
	require.NoError(s, p.stop())

	isOwn := func(d time.Duration) bool { return 77*time.Second < d && d < 95*time.Second }
	for d := 2 * time.Second; d < 170*time.Second; d += 7 * time.Second {
		if !isOwn(d) && !isOwn(d-wrong) {
			s.mustRestore(Point{Time: began.Add(d)})
		}
	}
	for _, d := range []time.Duration{-time.Hour, time.Hour} {
		_, err := c.restore(s.T, s.store, s.ago(d))
		require.ErrorIs(s, err, ErrUnreachable)
	}
	info, err := Describe(s.Context(), s.store)
	require.NoError(s, err)
	require.WithinDuration(s, began, info.Ranges[0].From, 2*time.Second)
	require.WithinDuration(s, time.Now(), info.Ranges[0].To, 2*time.Second)
	for _, hole := range info.Untimed {
		require.Less(s, hole.To.Sub(hole.From), 20*time.Second)
	}
}

func TestDescribeShowsAPeriodWithoutTimesAfterMerging(t *testing.T) {
	play(t, func(s scene) {
		c, p := s.cluster, s.start(Options{})
		c.write(2*time.Second, time.Minute)
		first, began := c.end(), time.Now()
		c.with(func() { c.down, c.untimed = true, span{first, first + 29} })
		c.write(2*time.Second, time.Minute)
		c.with(func() { c.down = false })
		c.write(2*time.Second, 4*time.Minute)
		require.NoError(s, p.stop())
		info, err := Describe(s.Context(), s.store)
		require.NoError(s, err)
		require.Len(s, info.Untimed, 1)
		hole := info.Untimed[0]
		require.WithinDuration(s, began, hole.From, 3*time.Second)
		require.WithinDuration(s, began.Add(time.Minute), hole.To, 3*time.Second)
		s.mustRestore(Point{Time: hole.From})
		s.mustRestore(Point{Time: hole.To})
	})
}

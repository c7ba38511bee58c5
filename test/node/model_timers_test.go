package oarlock_test

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

func restoreFrom(t *testing.T, from, to oarlock.StateMachine) {
	snapshot, err := from.Snapshot()
	require.NoError(t, err)
	var b bytes.Buffer
	_, err = snapshot.WriteTo(&b)
	require.NoError(t, err)
	require.NoError(t, snapshot.Close())
	require.NoError(t, to.Restore(&b))
	require.Equal(t, from.(statemachine.Hasher).StateHash(), to.(statemachine.Hasher).StateHash())
}

type timerChange struct {
	Field, Key string
	After      time.Duration
	Stop       bool
}

func randomTimerChange(r *rand.Rand) timerChange {
	after := time.Duration(r.IntN(40) - 5)
	if r.IntN(10) == 0 {
		after = 1 << 40
	}
	return timerChange{"AB"[r.IntN(2):][:1], fmt.Sprint(r.IntN(6)), after, r.IntN(5) == 0}
}

// reactionTo returns the change that a timer makes when it fires.
func reactionTo(fired string, now int64) timerChange {
	return randomTimerChange(rand.New(rand.NewPCG(uint64(now), uint64(fired[0])<<8|uint64(fired[1]))))
}

// plainTimers is the oracle: it keeps timers by field and key, and searches all of them.
type plainTimers struct {
	due   map[string]int64
	fired []string
}

func (p *plainTimers) change(now int64, c timerChange) {
	p.due[c.Field+c.Key] = now + int64(c.After)
	if c.Stop {
		delete(p.due, c.Field+c.Key)
	}
}

func (p *plainTimers) expire(now int64) {
	var order []string
	was := map[string]int64{}
	for name, due := range p.due {
		was[name] = due
		if due <= now {
			order = append(order, name)
		}
	}
	slices.Sort(order)
	slices.SortStableFunc(order, func(a, b string) int { return int(was[a] - was[b]) })
	for _, name := range order {
		if due, ok := p.due[name]; ok && due == was[name] {
			delete(p.due, name)
			p.fired = append(p.fired, fmt.Sprint(name, "@", now))
			p.change(now, reactionTo(name, now))
		}
	}
	for name, due := range p.due {
		p.due[name] = max(due, now+1)
	}
}

func TestTimersFireAsInAPlainList(t *testing.T) {
	type state struct{ B, A oarlock.Timers }
	change := func(s *state, e oarlock.Entry, c timerChange) {
		timers := map[string]*oarlock.Timers{"A": &s.A, "B": &s.B}[c.Field]
		if c.Stop {
			timers.Stop(c.Key)
		} else {
			timers.Set(e, c.Key, c.After)
		}
	}
	var fired []string
	fire := func(field string) func(*state, oarlock.Entry, string) {
		return func(s *state, e oarlock.Entry, key string) {
			fired = append(fired, fmt.Sprint(field+key, "@", e.Time))
			change(s, e, reactionTo(field+key, e.Time))
		}
	}
	empty := &state{}
	empty.A.Set(oarlock.Entry{}, "9", 7)
	m := oarlock.NewModel(empty, func(s *state, e oarlock.Entry, c timerChange) (int, error) {
		fired = append(fired, "command")
		change(s, e, c)
		return 0, nil
	}).OnTimer("A", fire("A")).OnTimer("B", fire("B"))
	for seed := range uint64(40) {
		r, machine, oracle := rand.New(rand.NewPCG(seed, 0)), m.New(), plainTimers{due: map[string]int64{"A9": 7}}
		for step, now := 0, int64(0); step < 300; step++ {
			now += r.Int64N(1 + int64(seed%8))
			fired, oracle.fired = nil, nil
			switch c, dice := randomTimerChange(r), r.IntN(100); {
			case dice == 0:
				restored := m.New()
				restoreFrom(t, machine, restored)
				machine = restored
			case dice < 20:
				machine.(statemachine.Scheduled).Expire(1, now)
				oracle.expire(now)
			default:
				machine.Apply(oarlock.Entry{Time: now, Command: m.Encode(c)})
				oracle.expire(now)
				oracle.fired = append(oracle.fired, "command")
				oracle.change(now, c)
			}
			require.Equal(t, oracle.fired, fired, "seed %d", seed)
			want := int64(math.MaxInt64)
			for _, due := range oracle.due {
				want = min(want, due)
			}
			due, ok := machine.(statemachine.Scheduled).NextDue()
			require.True(t, ok == (len(oracle.due) > 0) && (!ok || due == want), "seed %d: %d is not %d", seed, due, want)
		}
	}
}

func TestDistantTimerDoesNotWrapAround(t *testing.T) {
	var timers oarlock.Timers
	timers.Set(oarlock.Entry{Time: 5}, "never", math.MaxInt64)
	due, ok := timers.Due("never")
	require.True(t, ok)
	require.Equal(t, int64(math.MaxInt64), due)
}

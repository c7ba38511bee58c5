package levels

import (
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// rowsOfLoop counts what a loop over a table without a model yields: 2 below level 3, and 1 from it.
func rowsOfLoop() (count int) {
	var local oarlock.Table[int, int]
	local.Put(1, 1)
	local.Put(2, 2)
	for range local.All() {
		local.Delete(2)
		count++
	}
	return count
}

func rowsOfLoopAt(level uint64) int {
	if level < 3 {
		return 2
	}
	return 1
}

// newLoopModel returns a model whose commands and timers each append rowsOfLoop to the digits of Sum.
func newLoopModel() *oarlock.Model[*depot, order, int] {
	count := func(d *depot, _ oarlock.Entry, _ string) { d.Sum = withDigit(d.Sum, rowsOfLoop()) }
	return oarlock.NewModel(&depot{}, func(d *depot, e oarlock.Entry, o order) (int, error) {
		d.execute(e, o)
		count(d, e, "")
		return d.Sum, nil
	}).OnTimer("Timers", count).NotAtomic()
}

func withDigit(digits, digit int) int { return digits%1e8*10 + digit }

// courier makes the calls that execute entries on another goroutine.
type courier struct {
	timedModel
	pass func(oarlock.Entry) oarlock.Entry
}

func (c courier) Apply(e oarlock.Entry) []byte { return passToGoroutine(c.timedModel, c.pass(e)) }

func (c courier) Expire(index uint64, nanos int64) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.timedModel.Expire(index, nanos)
	}()
	<-done
}

func couriers() (all []host) {
	add := func(name string, pass func(oarlock.Entry) oarlock.Entry) {
		all = append(all, host{name: "a goroutine with " + name, newMachine: func(model func() oarlock.StateMachine) oarlock.StateMachine {
			return courier{model().(timedModel), pass}
		}})
	}
	add("the whole entry", func(e oarlock.Entry) oarlock.Entry { return e })
	add("index and time", func(e oarlock.Entry) oarlock.Entry {
		return oarlock.Entry{Index: e.Index, Time: e.Time, Command: e.Command}
	})
	add("level and time", func(e oarlock.Entry) oarlock.Entry {
		return oarlock.Entry{Level: e.Level, Time: e.Time, Command: e.Command}
	})
	return all
}

func (r *replica) raise(level uint64, now int64) {
	rules := wire.Rules{Level: level, Version: 1}
	if m, ok := r.machine.(statemachine.Typed); ok {
		rules.Schema = m.Schema()
	}
	r.execute(raft.KindUpgrade, now, wire.AppendRules(nil, rules))
}

func startMachine(t *testing.T, m oarlock.StateMachine) *replica {
	return startReplica(t, host{newMachine: func(func() oarlock.StateMachine) oarlock.StateMachine { return m }})
}

func TestTableWithoutAModelFollowsTheEntryInCommandsAndTimersOnAnyGoroutine(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	model := newLoopModel()
	for _, h := range append(hosts(nil)[:7], couriers()...) { // The other hosts need a model that can do nothing.
		t.Run(h.name, func(t *testing.T) {
			for range 4 {
				runLoops(t, r, model, h)
			}
		})
	}
}

func runLoops(t *testing.T, r *rand.Rand, model *oarlock.Model[*depot, order, int], h host) {
	inner := model.New()
	server := startMachine(t, h.newMachine(func() oarlock.StateMachine { return inner }))
	var level uint64
	var now, due int64
	var digits int
	for range 30 {
		now += 1 + r.Int64N(3)
		if level < 3 && r.IntN(8) == 0 {
			level += 1 + r.Uint64N(3-level)
			server.raise(level, now)
			continue
		}
		if due != 0 && due <= now {
			digits, due = withDigit(digits, rowsOfLoopAt(level)), 0
		}
		if r.IntN(2) == 0 {
			server.execute(raft.KindClock, now, nil)
			continue
		}
		c := order{setTimer, 1 + r.IntN(3)}
		server.execute(raft.KindCommand, now, wire.AppendCommand(nil, wire.Command{Command: model.Encode(c)}))
		digits, due = withDigit(digits, rowsOfLoopAt(level)), now+int64(c.Number)
		require.Equal(t, digits, sumOf(t, model, inner), "the rows that the latest loops have yielded, at level %d", level)
	}
}

func sumOf(t *testing.T, model *oarlock.Model[*depot, order, int], m oarlock.StateMachine) (sum int) {
	model.Query = func(d *depot, _ []byte) ([]byte, error) {
		sum = d.Sum
		return nil, nil
	}
	_, err := m.Query([]byte("sum"))
	require.NoError(t, err)
	return sum
}

// A prober notes rowsOfLoop in each of its methods.
type prober map[string]int

func (p prober) note(method string) { p[method] = rowsOfLoop() }

func (p prober) Apply(oarlock.Entry) []byte {
	p.note("Apply")
	return nil
}

func (p prober) Query([]byte) ([]byte, error) {
	p.note("Query")
	return nil, nil
}

func (p prober) Admit([]byte) error {
	p.note("Admit")
	return nil
}

func (p prober) NextDue() (int64, bool) {
	p.note("NextDue")
	return 0, false
}

func (p prober) Expire(uint64, int64) { p.note("Expire") }

func (p prober) Snapshot() (oarlock.Snapshot, error) {
	p.note("Snapshot")
	return p, nil
}

func (p prober) WriteTo(io.Writer) (int64, error) {
	p.note("WriteTo")
	return 0, nil
}

func (p prober) Close() error { return nil }

func (p prober) Restore(io.Reader) error {
	p.note("Restore")
	return nil
}

func (p prober) StateHash() uint64 {
	p.note("StateHash")
	return 0
}

func TestTableWithoutAModelFollowsTheGroupInEachMethod(t *testing.T) {
	p := prober{}
	server := startMachine(t, p)
	for level := uint64(1); level <= 3; level++ {
		server.raise(level, 1)
		clear(p)
		server.execute(raft.KindCommand, 1, wire.AppendCommand(nil, wire.Command{}))
		server.execute(raft.KindClock, 1, nil)
		server.restore(server.save())
		require.NoError(t, server.applier.Admit([]wire.Command{{}}, make([]error, 1)))
		_, err := server.applier.Query(nil)
		require.NoError(t, err)
		server.applier.Observe(true)
		require.Len(t, p, 9)
		for method, rows := range p {
			require.Equal(t, rowsOfLoopAt(level), rows, "the rows of a loop in %s, at level %d", method, level)
		}
	}
}

// postponer gives its model a command only from its own timer.
type postponer struct {
	timedModel
	kept oarlock.Entry
}

func (p *postponer) Apply(e oarlock.Entry) []byte {
	p.kept = e
	return nil
}

func (p *postponer) Expire(uint64, int64) { p.timedModel.Apply(p.kept) }

// 0.11.0 has given these results to entries of level 3, so they are final.
func TestTimerOfLevel3NeitherRaisesAWrappedModelNorTakesTheLevelOfAKeptEntry(t *testing.T) {
	model := newLoopModel()
	for _, keptLevel := range []uint64{0, 2} {
		p := &postponer{timedModel: model.New().(timedModel)}
		server := startMachine(t, p)
		server.raise(2, 1)
		server.execute(raft.KindCommand, 1, wire.AppendCommand(nil, wire.Command{Command: model.Encode(order{})}))
		p.kept.Level = keptLevel
		server.raise(3, 2)
		server.execute(raft.KindClock, 3, nil)
		require.False(t, hasMark(t, p), "whether the timer has raised the model")
		require.Equal(t, rowsOfLoopAt(3), sumOf(t, model, p))
	}
}

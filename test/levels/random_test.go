package levels

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

const levelMark = "\xc1oarlock.level"

// memo has a private field that its encoding loses.
type memo struct{ number, reads int }

func (m memo) MarshalText() ([]byte, error) { return []byte(strconv.Itoa(m.number)), nil }

func (m *memo) UnmarshalText(text []byte) (err error) {
	m.number, err = strconv.Atoi(string(text))
	return err
}

// A depot has every kind of value that a snapshot of level 2 changes.
type depot struct {
	Sum         int
	Opened      time.Time
	Closed      time.Time // set only at level 3, which keeps its zone
	Spare       []int
	Left, Right []int
	Memo        memo
	Later       int // not in the group's schema
	Timers      oarlock.Timers
	Rows        oarlock.Table[int, int]
}

var byParity = oarlock.NewIndex(func(_, row int) []int { return []int{row % 2} })

type operation int

const (
	doNothing operation = iota
	add
	putRow
	setTimer
	spoil // writes the values that a snapshot changes
	look
	setZone
)

type order struct {
	Operation operation
	Number    int
}

// A sight is what the operation look finds.
type sight struct {
	sum, later, rows, evenRows, memo, offset int
	opened                                   int64
	isSpoiled                                [4]bool // by the zone, the capacity, shared memory and the private field
}

const spareCapacity = 1000

func (d *depot) execute(e oarlock.Entry, o order) {
	switch o.Operation {
	case add:
		d.Sum += o.Number
	case putRow:
		d.Rows.Put(o.Number, o.Number)
	case setTimer:
		d.Timers.Set(e, "", time.Duration(o.Number))
	case spoil:
		d.Opened, d.Spare = time.Unix(int64(o.Number), 0).In(time.FixedZone("", 3600)), make([]int, 1, spareCapacity)
		d.Left, d.Memo, d.Later = []int{o.Number}, memo{o.Number, 1}, o.Number
		d.Right = d.Left
	case setZone:
		d.Closed = d.Closed.In(time.FixedZone("", o.Number))
	case doNothing, look:
	}
}

func (d *depot) look() sight {
	_, offset := d.Closed.Zone()
	return sight{
		sum: d.Sum, later: d.Later, rows: d.Rows.Len(), evenRows: len(slices.Collect(byParity.Find(&d.Rows, 0))),
		memo: d.Memo.number, opened: max(d.Opened.Unix(), 0), offset: offset,
		isSpoiled: [4]bool{
			d.Opened.Location() != time.UTC, cap(d.Spare) == spareCapacity, len(d.Left) > 0 && &d.Left[0] == &d.Right[0], d.Memo.reads > 0,
		},
	}
}

const timerBonus = 1000

func newDepotModel(report func(sight)) *oarlock.Model[*depot, order, int] {
	empty := &depot{Rows: oarlock.Indexed[int, int](byParity)}
	return oarlock.NewModel(empty, func(d *depot, e oarlock.Entry, o order) (int, error) {
		d.execute(e, o)
		if o.Operation == look {
			report(d.look())
		}
		return d.Sum, nil
	}).OnTimer("Timers", func(d *depot, _ oarlock.Entry, _ string) { d.Sum += timerBonus }).NotAtomic()
}

// oracle is what a depot must contain.
type oracle struct {
	sum, spoiled int
	offset       int
	rows         [8]bool
	due          int64 // 0 without a timer
	isMarked     bool  // a wrapped model has executed a command of level 3
}

func (o *oracle) advanceTo(now int64) {
	if o.due != 0 && o.due <= now {
		o.sum, o.due = o.sum+timerBonus, 0
	}
}

func (o *oracle) execute(now int64, c order) {
	o.advanceTo(now)
	switch c.Operation {
	case add:
		o.sum += c.Number
	case putRow:
		o.rows[c.Number] = true
	case setTimer:
		o.due = now + int64(c.Number)
	case spoil:
		o.spoiled = c.Number
	case setZone:
		o.offset = c.Number
	case doNothing, look:
	}
}

func (o *oracle) look(h host) sight {
	s := sight{sum: o.sum, memo: o.spoiled, opened: int64(o.spoiled), offset: o.offset}
	if !h.getsSchema {
		s.later = o.spoiled
	}
	for key, exists := range o.rows {
		if exists {
			s.rows++
			s.evenRows += 1 - key%2
		}
	}
	return s
}

// A checkpoint is a snapshot after a number of steps.
type checkpoint struct {
	saved
	steps  int
	oracle oracle
}

// A history runs random steps on a replica that never restarts, and on one that often does.
type history struct {
	t                *testing.T
	r                *rand.Rand
	host             host
	model            *oarlock.Model[*depot, order, int]
	steady, restless *replica
	steps            []func(*replica)
	checkpoints      []checkpoint
	oracle           oracle
	level            uint64
	now              int64
}

func (h *history) run(step func(*replica)) {
	h.steps = append(h.steps, step)
	step(h.steady)
	step(h.restless)
}

func (h *history) append(kind raft.Kind, body []byte) {
	now := h.now
	h.run(func(r *replica) { r.execute(kind, now, body) })
}

func (h *history) raise(level uint64) {
	rules := wire.Rules{Level: level, Version: 1}
	if m, ok := h.steady.machine.(statemachine.Typed); ok {
		rules.Schema = slices.DeleteFunc(m.Schema(), func(item string) bool { return strings.HasPrefix(item, "state.Later ") })
	}
	h.level = level
	h.append(raft.KindUpgrade, wire.AppendRules(nil, rules))
}

func (h *history) command() {
	hasLevel3 := h.level == 3 && !h.host.neverRises
	c := order{operation(h.r.IntN(int(spoil))), 1 + h.r.IntN(len(h.oracle.rows)-1)}
	switch {
	case c.Operation == putRow && h.host.getsSchema && h.level == 0:
		c.Operation = add
	case h.r.IntN(2) == 0:
	case hasLevel3:
		c.Operation = []operation{look, look, setZone}[h.r.IntN(3)]
	default:
		c.Operation = spoil
	}
	h.append(raft.KindCommand, wire.AppendCommand(nil, wire.Command{Command: h.model.Encode(c)}))
	h.oracle.execute(h.now, c)
	h.oracle.isMarked = hasLevel3 && !h.host.getsSchema
	if c.Operation == look {
		require.Equal(h.t, h.oracle.look(h.host), h.steady.seen, "the replica that has not restarted")
		require.Equal(h.t, h.oracle.look(h.host), h.restless.seen, "the replica that has restarted")
	}
}

// compare takes a snapshot of both replicas.
func (h *history) compare() {
	snapshot := h.steady.save()
	require.Equal(h.t, snapshot, h.restless.save())
	require.Equal(h.t, h.steady.machine.(statemachine.Hasher).StateHash(), h.restless.machine.(statemachine.Hasher).StateHash())
	require.Equal(h.t, h.oracle.isMarked, bytes.Contains(snapshot.state, []byte(levelMark)), "whether the snapshot records level 3")
	h.checkpoints = append(h.checkpoints, checkpoint{snapshot, len(h.steps), h.oracle})
}

// restart replays from any snapshot or from the first entry. It may keep the machine, as the trial of a rollback does.
func (h *history) restart() {
	from := h.r.IntN(len(h.checkpoints) + 1)
	isFromStart := from == len(h.checkpoints)
	if isFromStart || h.r.IntN(2) == 0 {
		h.restless = startReplica(h.t, h.host)
	}
	steps := h.steps
	if !isFromStart {
		h.restless.restore(h.checkpoints[from].saved)
		steps = steps[h.checkpoints[from].steps:]
	}
	for _, step := range steps {
		step(h.restless)
	}
}

func (h *history) step() {
	h.now += h.r.Int64N(3)
	switch n := h.r.IntN(20); {
	case n < 9:
		h.command()
	case n < 11:
		h.append(raft.KindClock, nil)
		h.oracle.advanceTo(h.now)
	case n < 14:
		h.compare()
	case n < 17:
		h.restart()
	case n < 19 && h.level < 3:
		h.raise(h.level + 1 + h.r.Uint64N(3-h.level))
	case n == 19 && len(h.checkpoints) > 0:
		to := h.checkpoints[h.r.IntN(len(h.checkpoints))]
		h.run(func(r *replica) { r.rollBack(to.saved) })
		h.oracle = to.oracle
	}
}

func TestReplicasOfAModelAreEqualAtLevel3WhetherOrNotTheyHaveRestarted(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	model := newDepotModel(nil)
	histories := 30
	if testing.Short() {
		histories = 3
	}
	for _, host := range hosts(model.Encode(order{})) {
		t.Run(host.name, func(t *testing.T) {
			for range histories {
				h := &history{t: t, r: r, host: host, model: model}
				h.steady, h.restless = startReplica(h.t, h.host), startReplica(h.t, h.host)
				h.append(raft.KindNoOp, nil)
				for range 50 {
					h.step()
				}
				h.compare()
			}
		})
	}
}

func hasMark(t *testing.T, m oarlock.StateMachine) bool {
	state, err := snapshotOf(m)
	require.NoError(t, err)
	return bytes.HasPrefix(state, []byte(levelMark))
}

func TestModelWithoutAServerHasTheNewestLevel(t *testing.T) {
	model := newDepotModel(nil)
	for _, e := range []oarlock.Entry{{}, {Index: 7, Time: 9}} {
		m := model.New()
		e.Command = model.Encode(order{})
		m.Apply(e)
		require.True(t, hasMark(t, m))
	}
	require.True(t, hasMark(t, model.NewWith(func(*depot) {})))
}

func TestImportOfAWrappedModelHasTheLevelOfItsBackup(t *testing.T) {
	for level := uint64(1); level <= wire.LevelMax; level++ {
		m := forwarder{newDepotModel(nil).NewWith(func(d *depot) { d.Sum = 1 }).(timedModel), passWhole}
		_, err := apply.BackupMachine(t.Context(), t.TempDir()+"/backup", m, apply.MachineBackupOptions{Level: level})
		require.NoError(t, err)
		require.Equal(t, level >= 3, hasMark(t, m), "level %d", level)
	}
}

// A feed reader of 0.11.0 restores such snapshots, and refuses a mark above level 3.
func TestWrappedModelRecordsLevel3AtLevel4(t *testing.T) {
	model := newDepotModel(func(sight) {})
	m := model.New()
	m.Apply(oarlock.Entry{Index: 1, Term: 1, Level: wire.LevelSeals, Command: model.Encode(order{})})
	state, err := snapshotOf(m)
	require.NoError(t, err)
	require.Contains(t, string(state), levelMark+"\x03")
}

func TestCallStackShowsEveryLevelThatChangesAWrappedModel(t *testing.T) {
	apply.ProgramOf(newDepotModel(nil).New())
	require.Zero(t, apply.CallingLevel())
	var descend func(depth int) uint64
	descend = func(depth int) uint64 {
		if depth == 0 {
			return apply.CallingLevel()
		}
		return descend(depth - 1)
	}
	for level := uint64(1); level <= typed.LevelMax; level++ {
		var found uint64
		apply.AtLevel(level, func() { found = descend(500) })
		require.Equal(t, max(level, 2), max(found, 2))
		require.NotZero(t, found)
	}
}

func TestSmtestRunsAWrappedModelAtTheNewestLevel(t *testing.T) {
	model := newDepotModel(func(sight) {})
	var last oarlock.Entry
	smtest.Run(t, func() statemachine.StateMachine {
		return forwarder{model.New().(timedModel), func(inner timedModel, e oarlock.Entry) []byte {
			result := passBare(inner, e)
			if last.Level == 0 {
				last = e
				require.True(t, hasMark(t, inner))
			}
			return result
		}}
	}, smtest.Options{Commands: 20, Examples: [][]byte{model.Encode(order{add, 1})}})
	require.EqualValues(t, wire.LevelMax, last.Level)
}

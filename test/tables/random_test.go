package tables

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

var histories = flag.Int("histories", 4, "the number of random histories")

// plainTable is the oracle.
type plainTable map[key]row

func (p plainTable) Get(k key) (row, bool) {
	r, found := p[k]
	return r, found
}

func (p plainTable) Delete(k key) bool {
	_, found := p[k]
	delete(p, k)
	return found
}

func (p plainTable) Put(k key, r row) {
	if k.Text == tooLongText {
		panic(errRefused)
	}
	p[k] = r
}

func (p plainTable) Len() int                 { return len(p) }
func (p plainTable) Clear()                   { clear(p) }
func (p plainTable) All() iter.Seq2[key, row] { return p.From(key{Count: math.MinInt16}) }

func (p plainTable) From(first key) iter.Seq2[key, row] {
	return func(yield func(key, row) bool) {
		before := maps.Clone(p)
		for _, k := range slices.SortedFunc(maps.Keys(before), compareKeys) {
			if compareKeys(k, first) >= 0 && !yield(k, before[k]) {
				return
			}
		}
	}
}

// currentTable is the oracle from level 3 on.
type currentTable struct{ plainTable }

func (c currentTable) All() iter.Seq2[key, row] { return c.From(key{Count: math.MinInt16}) }

func (c currentTable) From(first key) iter.Seq2[key, row] {
	return func(yield func(key, row) bool) {
		for k := range c.plainTable.From(first) {
			if r, exists := c.Get(k); exists && !yield(k, r) {
				return
			}
		}
	}
}

// plainCopy returns the given tables and fields.
func plainCopy(of tables, kept paths) tables {
	all := tables{"Main": plainTable{}, "Side": plainTable{}}
	for name, t := range of {
		for k, r := range t.All() {
			if kept["state."+name] {
				all[name].Put(k, masked(r, name, kept))
			}
		}
	}
	return all
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func randomKey(r *rand.Rand) key {
	k := key{Text: pick(r, "", "a", "a\x00", "a\x00\x01", "a\x00\xff", "b\xff"), Count: pick[int16](r, -300, 0, 1)}
	if r.IntN(4) == 0 {
		k.At = time.Unix(r.Int64N(3)-1, r.Int64N(2)).UTC()
		k.ID, k.Size = [2]byte{pick[byte](r, 0, 255)}, pick[uint32](r, 0, 256)
	}
	return k
}

func randomRow(r *rand.Rand) row {
	some := func() part {
		return pick(r, part{}, part{r.Int32N(3), grade(r.IntN(3)), pick(r, nil, map[string]bool{}, map[string]bool{"": false, "x": true})})
	}
	return row{
		Count: r.IntN(3), Name: pick(r, "", "x", "y"), Data: pick(r, nil, []byte{}, []byte{0}),
		Ratio: pick(r, 0, math.Copysign(0, -1), 1.5, math.NaN(), math.Float64frombits(math.MaxUint64)),
		Seen:  pick(r, time.Time{}, time.Unix(0, 0).UTC()), Address: pick(r, netip.Addr{}, netip.MustParseAddr("fe80::1%eth0")),
		Inner: some(), Parts: []part{some(), some()}[:r.IntN(3)], Pair: [2]part{some(), some()},
		Urgency:   struct{ Level slog.Level }{pick(r, slog.LevelInfo, slog.LevelWarn)},
		Cells:     pick(r, nil, map[struct{ X, Y int8 }]part{{0, 0}: some(), {1, int8(r.IntN(3))}: some()}),
		Optionals: randomOptionals(r, some),
	}
}

// operate makes a random call, and returns all that it has read. show describes a row.
func operate(r *rand.Rand, t table, show func(row) string, depth int) (seen string) {
	k := randomKey(r)
	switch n := r.IntN(100); {
	case n < 40:
		t.Put(k, randomRow(r))
	case n < 60:
		old, found := t.Get(k)
		seen = fmt.Sprint(found, show(old))
		old.Count++
		t.Put(k, old)
	case n < 80 || depth > 1:
		seen = fmt.Sprint(t.Delete(k))
	case n < 83:
		t.Clear()
	case n < 84 && depth == 0: // Many rows give the B-tree several nodes, and the disk ranges to delete.
		for k.Size = range uint32(140) {
			t.Put(k, row{Count: int(k.Size)})
		}
	default:
		deletes := r.IntN(4) == 0
		for k, old := range pick(r, t.All(), t.From(k)) {
			seen += fmt.Sprint(k, show(old))
			if deletes {
				t.Delete(k)
			} else if r.IntN(8) == 0 {
				break
			} else if r.IntN(2) == 0 {
				seen += operate(r, t, show, depth+1)
			}
		}
	}
	return fmt.Sprint(seen, t.Len())
}

var errRefused = errors.New("the command refuses")

// A failingTable lets a certain Put fail, which may be inside any loop.
type failingTable struct {
	table
	putsLeft int
}

func (f *failingTable) Put(k key, r row) {
	f.putsLeft--
	if f.putsLeft != 0 {
		f.table.Put(k, r)
		return
	}
	f.table.Put(key{Text: tooLongText}, r)
}

// A program is a release, which may declare atomic commands.
type program struct {
	release int
	trait   trait
}

func (p program) schema() []string { return releases[p.release](p.trait).Schema() }

// A history runs three replicas and the oracle. During a rollout, each replica has one of two releases.
type history struct {
	environment
	replicas [3]*machine[tables]
	oracle   tables
	level    uint64

	current, next program
	schema        []string
	common        paths // what both releases have
	backups       []*backup
	earlier       []byte // a snapshot under the active schema
}

// A backup is a snapshot that is written only when it is needed, so that writes come in between.
type backup struct {
	open   statemachine.Snapshot
	data   []byte
	schema []string
	oracle tables
}

func pathsOf(schema, other []string) paths {
	both := paths{}
	for _, item := range schema {
		path, _, _ := strings.Cut(item, " ")
		both[path] = slices.Contains(other, item)
	}
	return both
}

func (h *history) newReplica(p program) *machine[tables] {
	m := releases[p.release](p.trait, pick(h.r, plainProgram, indexedProgram, indexedProgram))
	m.level = h.level
	m.start(h.t, h.randomStore(), h.schema)
	return m
}

// command makes some calls, and may then be refused, or end at a failed Put.
func (h *history) command() {
	seed, calls, failingPut := h.r.Uint64(), pick(h.r, 1, 1, 4), pick(h.r, 0, 0, 0, 1+h.r.IntN(4))
	refusal := pick(h.r, nil, nil, nil, errRefused)
	run := func(all tables, seen *string) {
		r := rand.New(rand.NewPCG(seed, 0))
		for range calls {
			if name := pick(r, "Main", "Main", "Side"); h.common["state."+name] {
				show := func(r row) string { return fmt.Sprint(masked(r, name, h.common)) }
				*seen += operate(r, &failingTable{all[name], failingPut}, show, 0)
			}
		}
	}
	var want string
	before := tables{"Main": maps.Clone(h.oracle["Main"].(plainTable)), "Side": maps.Clone(h.oracle["Side"].(plainTable))}
	oracle := h.oracle
	if h.level > 2 {
		oracle = tables{"Main": currentTable{oracle["Main"].(plainTable)}, "Side": currentTable{oracle["Side"].(plainTable)}}
	}
	fails := endsAtFailedPut(func() { run(oracle, &want) }) || refusal != nil
	if fails && isAtomic(h.schema) {
		h.oracle = before
	}
	for _, m := range h.replicas {
		var got string
		err := m.refuse(refusal, func(all tables) { run(all, &got) })
		require.Equal(h.t, fails, err != nil, "%v", err)
		require.Equal(h.t, want, got)
	}
}

// endsAtFailedPut runs a function on plain tables.
func endsAtFailedPut(function func()) (hasFailed bool) {
	defer func() {
		cause := recover()
		hasFailed = cause == any(errRefused)
		if cause != nil && !hasFailed {
			panic(cause)
		}
	}()
	function()
	return false
}

// restart gives a replica a program, and the snapshot of any replica.
func (h *history) restart(i int, p program) {
	snapshot := pick(h.r, h.replicas[:]...).save(h.t)
	require.NoError(h.t, h.replicas[i].Close())
	h.replicas[i] = h.newReplica(p)
	require.NoError(h.t, h.replicas[i].loadFrom(h.inPieces(snapshot), h.schema))
	h.earlier = snapshot
}

func (h *history) failRestore() {
	m := pick(h.r, h.replicas[:]...)
	if hasChecksums := bytes.HasPrefix(h.earlier, []byte("\xc1oarlock.tables")); hasChecksums {
		h.failTransfers(m, h.earlier)
	}
}

func (h *history) rollBack() {
	b := pick(h.r, h.backups...)
	if b.data == nil {
		b.data = written(h.t, b.open)
	}
	for _, m := range h.replicas {
		require.NoError(h.t, m.load(b.data, b.schema))
	}
	// The entries of a backup run under its own schema.
	past := *h
	past.schema, past.common = b.schema, pathsOf(b.schema, b.schema)
	maps.DeleteFunc(past.common, func(path string, _ bool) bool { return !h.common[path] })
	past.oracle = plainCopy(b.oracle, past.common)
	for range h.r.IntN(5) {
		past.command()
	}
	for _, m := range h.replicas {
		require.NoError(h.t, m.ChangeSchema(h.schema))
	}
	h.oracle = plainCopy(past.oracle, past.common)
	h.compare()
}

// advance finishes the rollout, takes a backup, and may begin the next rollout.
func (h *history) advance() {
	next := h.next.schema()
	for i, m := range h.replicas {
		if !slices.Equal(m.Schema(), next) {
			h.restart(i, h.next)
		}
	}
	for _, m := range h.replicas {
		require.NoError(h.t, m.ChangeSchema(next))
	}
	h.oracle = plainCopy(h.oracle, h.common)
	h.current, h.schema = h.next, next
	h.common = pathsOf(next, next)
	h.compare()
	h.earlier = h.replicas[0].save(h.t)

	snapshot, err := pick(h.r, h.replicas[:]...).Snapshot()
	require.NoError(h.t, err)
	h.t.Cleanup(func() { require.NoError(h.t, snapshot.Close()) })
	h.backups = append(h.backups, &backup{open: snapshot, schema: next, oracle: plainCopy(h.oracle, h.common)})
	h.next = program{pick(h.r, h.next.release, 0, 0, 1, 2, h.r.IntN(len(releases))), pick(h.r, plainProgram, atomicProgram)}
	h.common = pathsOf(next, h.next.schema())
}

// compare checks the rows of each replica, and that its sums depend on nothing else.
func (h *history) compare() {
	want, fresh := plainCopy(h.oracle, h.common), h.newReplica(h.next)
	require.NoError(h.t, fresh.write(func(all tables) {
		for name, t := range want {
			for k, r := range t.All() {
				all[name].Put(k, r)
			}
		}
	}))
	for _, m := range h.replicas {
		shown := h.common
		if slices.Equal(m.Schema(), fresh.Schema()) {
			shown = pathsOf(m.Schema(), m.Schema()) // Inactive fields must be blank.
			require.Equal(h.t, fresh.StateHash(), m.StateHash())
		}
		require.NoError(h.t, m.read(func(all tables) { require.Equal(h.t, fmt.Sprint(want), fmt.Sprint(plainCopy(all, shown))) }))
		require.Subset(h.t, m.TableHashes(), fresh.TableHashes())
		m.requireIndexes(h.t)
	}
	require.NoError(h.t, fresh.Close())
}

func (h *history) run(steps int) {
	h.schema = releases[0]().Schema()
	for i := range h.replicas {
		h.replicas[i] = h.newReplica(program{})
	}
	h.advance()
	for range steps {
		switch n := h.r.IntN(100); {
		case n < 78:
			h.command()
		case n < 86:
			h.restart(h.r.IntN(len(h.replicas)), pick(h.r, h.current, h.next, h.next))
		case n < 90:
			h.failRestore()
		case n < 92:
			h.rollBack()
		case n < 97:
			h.advance()
		default:
			h.compare()
		}
	}
	h.advance()
	for _, m := range h.replicas {
		require.NoError(h.t, m.Close())
	}
}

func TestTablesEqualPlainMapsThroughReleasesRestartsAndRollbacks(t *testing.T) {
	seed, count, steps := testcluster.Seed(t), *histories, 300
	if testing.Short() {
		count, steps = 1, 70
	}
	for i := range uint64(count) {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			h := history{environment: newEnvironment(t, rand.New(rand.NewPCG(seed, i))), level: 4 - i%3}
			h.run(steps)
		})
	}
}

// Each state has two rows with few possible fields, so many states differ only in where a value is.
func TestStatesHaveEqualHashesExactlyIfTheyAreEqual(t *testing.T) {
	r, m := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), releases[0]()
	states, hashes := map[uint64]string{}, map[string]uint64{}
	fields := []string{
		"Count", "Name", "Data", "Ratio", "Seen", "Address", "Inner", "Parts", "Pair", "Cells", "Urgency",
		"Done", "Extra", "Others", "Slots", "Notes", "Stamp", "Amount", "Card",
	}
	for range 1500 {
		kept, field := pathsOf(m.Schema(), m.Schema()), pick(r, fields...)
		for _, other := range fields {
			kept["state.Main[]."+other] = other == field
		}
		var state string
		require.NoError(t, m.write(func(all tables) {
			all["Main"].Clear()
			all["Side"].Clear()
			for _, text := range []string{"a", "b"} {
				name, stored := pick(r, "Main", "Side"), masked(randomRow(r), "Main", kept)
				all[name].Put(key{Text: text}, stored)
				state += fmt.Sprint(name, stored)
			}
		}))
		hash := m.StateHash()
		require.Contains(t, []string{"", state}, states[hash])
		require.Contains(t, []uint64{0, hash}, hashes[state], state)
		states[hash], hashes[state] = state, hash
	}
}

package statetext

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
	_ "github.com/oarlock/oarlock/statemachine/pebblestate" // sets diskrows.Open
	"github.com/oarlock/oarlock/test/messages/pb"
)

type (
	shop struct {
		Total  int
		Orders oarlock.Table[orderKey, order]
		Names  oarlock.Table[string, []string]
		Counts oarlock.Table[uint16, int]
	}
	orderKey struct {
		Text  string
		Inner struct {
			Count int16
			At    time.Time
		}
		ID    [2]byte
		Done  bool
		Score float64
		Share float32
	}
	order struct {
		Name    string
		Data    []byte
		Ratio   float64
		Share   float32
		Seen    time.Time
		Inner   part
		Parts   []part
		Pair    [2]part
		Cells   map[struct{ Y, X int8 }]part
		Urgency struct{ Level slog.Level } // its zero has an encoding
		Labels  labels
		Paid    **bool
		Gift    *part
		Notes   []*[]string
	}
	part struct {
		Size  int32
		Marks map[string]bool
	}
)

// labels has its own encoding, with numbers as keys and in no fixed order.
type labels map[int]string

func (l labels) EncodeMsgpack(e *msgpack.Encoder) error {
	err := e.EncodeMapLen(len(l))
	for key, value := range l {
		err = errors.Join(err, e.EncodeMulti(key, value))
	}
	return err
}

func (l *labels) DecodeMsgpack(d *msgpack.Decoder) error { return d.Decode((*map[int]string)(l)) }

// A replica is a model whose command runs any function of the test.
type replica struct {
	machine interface {
		statemachine.StateMachine
		statemachine.Typed
		statemachine.Hasher
		rows.Holder
		io.Closer
		Refusal(result []byte) (string, error)
	}
	next func(*shop)
}

func newReplica(t *testing.T, store rows.Store) *replica {
	r := new(replica)
	model := oarlock.NewModel(new(shop), func(s *shop, _ oarlock.Entry, _ int) (int, error) {
		r.next(s)
		return 0, nil
	})
	reflect.ValueOf(&r.machine).Elem().Set(reflect.ValueOf(model.New()))
	t.Cleanup(func() { require.NoError(t, r.machine.Close()) })
	r.machine.SetRowStore(store)
	require.NoError(t, r.machine.SetSchema(statemachine.Schema{Legacy: true}))
	require.NoError(t, r.machine.ChangeSchema(r.machine.Schema()))
	return r
}

func (r *replica) write(t *testing.T, command func(*shop)) {
	r.next = command
	reason, err := r.machine.Refusal(r.machine.Apply(oarlock.Entry{Command: []byte{0}}))
	require.NoError(t, err)
	require.Empty(t, reason)
}

// dropSome activates a schema without some fields of rows and some tables, and returns the paths that remain.
func (r *replica) dropSome(t *testing.T, random *rand.Rand, tables ...string) map[string]bool {
	var kept []string
	paths := map[string]bool{}
	for _, item := range slices.Sorted(slices.Values(r.machine.Schema())) {
		path, _, _ := strings.Cut(item, " ")
		parent, _ := splitPath(path)
		isInRow := strings.HasPrefix(path, "state.Orders[]")
		lacksParent := isInRow && !paths[strings.TrimSuffix(parent, "[]")]
		if isDropped := (isInRow || slices.Contains(tables, path)) && random.IntN(4) == 0; !isDropped && !lacksParent {
			kept, paths[path] = append(kept, item), true
		}
	}
	require.NoError(t, r.machine.ChangeSchema(kept))
	return paths
}

func snapshotOf(t *testing.T, machine statemachine.StateMachine) []byte {
	snapshot, err := machine.Snapshot()
	require.NoError(t, err)
	var out bytes.Buffer
	_, err = snapshot.WriteTo(&out)
	require.NoError(t, errors.Join(err, snapshot.Close()))
	return out.Bytes()
}

func (r *replica) text(t *testing.T) string {
	text, err := textOf(snapshotOf(t, r.machine))
	require.NoError(t, err)
	return text
}

// samples has the values that the generator uses, with the text of each. The first of each type is zero.
var samples = []struct {
	value any
	text  string
}{
	{"", `""`},
	{"a", `"a"`},
	{"\x00\x01\n\xff", `"\x00\x01\n\xff"`},
	{`a", "a`, `"a\", \"a"`},
	{[]byte(nil), `b""`},
	{[]byte{}, `b""`},
	{[]byte{0xc1}, `b"\xc1"`},
	{[2]byte{}, `b"\x00\x00"`},
	{[2]byte{0, 1}, `b"\x00\x01"`},
	{0.0, "0.0"},
	{math.Copysign(0, -1), "-0.0"},
	{1.0, "1.0"},
	{1e300, "1e+300"},
	{-2.5, "-2.5"},
	{math.Inf(-1), "-Inf"},
	{math.NaN(), "NaN"},
	{math.Float64frombits(1<<64 - 1), "NaN"},
	{float32(0), "0.0"},
	{float32(0.1), "0.1"},
	{false, "false"},
	{true, "true"},
	{0, "0"},
	{1, "1"},
	{math.MinInt32, "-2147483648"},
	{int8(0), "0"},
	{int8(-1), "-1"},
	{int16(0), "0"},
	{int16(-300), "-300"},
	{int32(0), "0"},
	{int32(7), "7"},
	{uint16(0), "0"},
	{uint16(9), "9"},
	{uint16(65535), "65535"},
	{time.Time{}, "0001-01-01T00:00:00Z"},
	{time.Time{}.Local(), "0001-01-01T00:00:00Z"},
	{time.Unix(60, 0), "1970-01-01T00:01:00Z"},
	{time.Unix(60, 5), "1970-01-01T00:01:00.000000005Z"},
	{time.Unix(-1, 0), "1969-12-31T23:59:59Z"},
	{time.Unix(1<<40, 1), "time(1099511627776, 1)"},
	{slog.LevelInfo, `b"INFO"`},
	{slog.LevelWarn, `b"WARN"`},
	{labels{}, "{}"},
	{labels{1: "a", 2: "b", 3: "c"}, `{1: "a", 2: "b", 3: "c"}`},
}

// A generator makes random values, and returns the text that each should have.
type generator struct {
	choose func(count int) int
	active map[string]bool // the paths of the fields that the text has
}

func (g generator) fill(v reflect.Value, path string) (text string, isBlank bool) {
	var choices []int
	for i, s := range samples {
		if reflect.TypeOf(s.value) == v.Type() {
			choices = append(choices, i)
		}
	}
	if len(choices) > 0 {
		s := samples[choices[g.choose(len(choices))]]
		v.Set(reflect.ValueOf(s.value))
		hasOwnEncoding := v.Type() == reflect.TypeFor[slog.Level]() || v.Type() == reflect.TypeFor[labels]()
		return s.text, s.text == samples[choices[0]].text && !hasOwnEncoding
	}
	if v.Kind() == reflect.Slice || v.Kind() == reflect.Array {
		return g.fillList(v, path)
	}
	if v.Kind() == reflect.Pointer {
		if g.choose(3) == 0 {
			return "nil", true
		}
		v.Set(reflect.New(v.Type().Elem()))
		text, _ = g.fill(v.Elem(), path)
		return "&" + text, false
	}
	entries := map[string]string{}
	if v.Kind() == reflect.Struct {
		for f := range v.Type().Fields() {
			text, isBlank := g.fill(v.FieldByIndex(f.Index), path+"."+f.Name)
			if isInKey := strings.HasPrefix(path, "key"); isInKey || !isBlank && g.active[path+"."+f.Name] {
				entries[`"`+f.Name+`"`] = text
			}
		}
	} else if count := g.choose(4); count > 0 {
		v.Set(reflect.MakeMap(v.Type()))
		for range count - 1 {
			key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
			keyText, _ := g.fill(key, "key")
			entries[keyText], _ = g.fill(value, path+"[]")
			v.SetMapIndex(key, value)
		}
	}
	var texts []string
	for key, value := range entries {
		texts = append(texts, key+": "+value)
	}
	slices.Sort(texts)
	return "{" + strings.Join(texts, ", ") + "}", len(texts) == 0
}

func (g generator) fillList(v reflect.Value, path string) (text string, isBlank bool) {
	if v.Kind() == reflect.Slice {
		if count := g.choose(4); count > 0 {
			v.Set(reflect.MakeSlice(v.Type(), count-1, count))
		}
	}
	texts, isBlank := make([]string, v.Len()), v.Kind() == reflect.Array || v.Len() == 0
	for i := range texts {
		var isElementBlank bool
		texts[i], isElementBlank = g.fill(v.Index(i), path+"[]")
		isBlank = isBlank && isElementBlank
	}
	return "[" + strings.Join(texts, ", ") + "]", isBlank
}

func (g generator) keyParts(v reflect.Value) (texts []string) {
	if v.Kind() != reflect.Struct || v.Type() == reflect.TypeFor[time.Time]() {
		text, _ := g.fill(v, "")
		if text == "-0.0" { // Both zeros are one key.
			text = "0.0"
		}
		return []string{text}
	}
	for i := range v.NumField() {
		texts = append(texts, g.keyParts(v.Field(i))...)
	}
	return texts
}

// fillTable puts random rows into a table, and returns their lines.
func fillTable[K comparable, V any](g generator, table *oarlock.Table[K, V], name string) (lines []string) {
	texts := map[string]string{}
	for range g.choose(6) {
		var key K
		var row V
		keyText := strings.Join(g.keyParts(reflect.ValueOf(&key).Elem()), ", ")
		texts[keyText], _ = g.fill(reflect.ValueOf(&row).Elem(), "state."+name+"[]")
		table.Put(key, row)
	}
	for key, text := range texts {
		lines = append(lines, fmt.Sprintf(`state["%s"][%s] = %s`, name, key, text))
	}
	if len(lines) == 0 {
		return []string{`state["` + name + `"] = {}`}
	}
	return lines
}

// fillShop gives all tables random rows, and returns the lines of the state.
func fillShop(g generator, s *shop) []string {
	s.Total = 450
	return slices.Concat([]string{`state["Total"] = 450`},
		fillTable(g, &s.Orders, "Orders"), fillTable(g, &s.Names, "Names"), fillTable(g, &s.Counts, "Counts"))
}

func newRandom(seed, stream uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, stream)) }

// Each replica numbers its tables and fields differently. All get the same rows, and then drop the same fields.
func TestGoRowsHaveTheExpectedLinesWhateverTheirNumbersAndTheirStore(t *testing.T) {
	seed := testcluster.Seed(t)
	disk, database, err := diskrows.Open("/rows", diskrows.Options{FS: vfs.NewMem(), Share: 1000})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, database.Close()) })
	history := newRandom(seed, 0)
	for round := range uint64(20) {
		active := newReplica(t, rows.Memory{}).dropSome(t, newRandom(seed+1, round))
		texts := map[string]bool{}
		for _, store := range []rows.Store{rows.Memory{}, rows.Memory{}, disk} {
			r := newReplica(t, store)
			r.dropSome(t, history, "state.Orders", "state.Names", "state.Counts")
			require.NoError(t, r.machine.ChangeSchema(r.machine.Schema()))
			var want []string
			r.write(t, func(s *shop) { want = fillShop(generator{newRandom(seed+2, round).IntN, active}, s) })
			r.dropSome(t, newRandom(seed+1, round))
			text := r.text(t)
			require.ElementsMatch(t, want, strings.Split(strings.TrimSuffix(text, "\n"), "\n"), "round %d", round)
			texts[text] = true
		}
		require.Len(t, slices.Collect(maps.Keys(texts)), 1, "the order of the lines differs in round %d", round)
	}
}

func TestMessagesShowTheirFieldsInTheOrderOfTheirNumbers(t *testing.T) {
	type state struct{ Cards oarlock.Table[int, *pb.Card] }
	machine := oarlock.ModelOf(new(state)).NewWith(func(s *state) {
		s.Cards.Put(1, nil)
		s.Cards.Put(2, &pb.Card{Secret: &pb.Card_Key{}})
		s.Cards.Put(3, &pb.Card{
			Name: "ada", Age: new(int32(0)), Lines: []*pb.Line{{}, {Done: new(true)}}, ByName: map[string]*pb.Line{"b": {}, "a": {Text: "x"}},
			Secret: &pb.Card_Hint{Hint: &pb.Line{Text: "y"}}, Ratio: 2, Flags: map[int32]bool{-1: false},
		})
	})
	text, err := textOf(snapshotOf(t, machine))
	require.NoError(t, err)
	require.Equal(t, `state = {}
state["Cards"][1] = nil
state["Cards"][2] = &{5: &b""}
state["Cards"][3] = &{1: "ada", 2: &0, 3: [{}, {2: &true}], 4: {"a": {1: "x"}, "b": {}}, 6: &{1: "y"}, 7: 2.0, 10: {-1: false}}
`, text)
}

// The two rows of a round differ in one choice of the generator.
func TestGoTextsDifferExactlyIfStateHashesDiffer(t *testing.T) {
	seed := testcluster.Seed(t)
	r, outcomes := newReplica(t, rows.Memory{}), map[bool]int{}
	for round := range uint64(300) {
		var texts [2]string
		var hashes [2]uint64
		for side := range 2 {
			random := newRandom(seed, round)
			untilChange := random.IntN(30)
			g := generator{choose: func(count int) int {
				choice := random.IntN(count) * random.IntN(2)
				untilChange--
				if untilChange == -1 {
					return (choice + side) % count
				}
				return choice
			}}
			r.write(t, func(s *shop) {
				var row order
				g.fill(reflect.ValueOf(&row).Elem(), "")
				s.Orders.Put(orderKey{}, row)
			})
			texts[side], hashes[side] = r.text(t), r.machine.StateHash()
		}
		require.Equal(t, hashes[0] == hashes[1], texts[0] == texts[1], "round %d:\n%s%s", round, texts[0], texts[1])
		outcomes[texts[0] == texts[1]]++
	}
	require.Len(t, outcomes, 2)
}

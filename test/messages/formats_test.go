package messages

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"maps"
	"math"
	"math/big"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/test/messages/pb"
)

// requireGolden never writes the file: users have stored these formats.
func requireGolden(t *testing.T, name, text string) {
	golden, err := os.ReadFile("testdata/" + name + ".golden")
	require.NoError(t, err)
	require.Equal(t, string(golden), text)
}

// describeRows returns the hashes and the snapshot of a table with the given rows, and a replica that has restored it.
func describeRows[V any](t *testing.T, rows ...V) (string, *store[V]) {
	s, restored := newStore[V]().put(t, rows...), newStore[V]()
	require.NoError(t, s.activate(s.Schema()))
	text := fmt.Sprintf("%016x the state\n", s.StateHash())
	for _, item := range slices.Sorted(maps.Keys(s.TableHashes())) {
		text += fmt.Sprintf("%016x %s\n", s.TableHashes()[item], item)
	}
	require.NoError(t, restored.Restore(bytes.NewReader(s.save(t))))
	require.Equal(t, s.StateHash(), restored.StateHash())
	return text + hex.Dump(s.save(t)), restored
}

func TestPointersEqualTheGoldenFile(t *testing.T) {
	type row struct {
		Flag   *bool
		Twice  **int
		Inner  *struct{ Name *string }
		List   *[]int
		Slots  [2]*struct{}
		ByName map[string]*float64
		At     *stamp
		Amount *big.Int
	}
	rows := []*row{
		nil,
		{ByName: map[string]*float64{}},
		{new(false), new(*int), new(struct{ Name *string }), new([]int), [2]*struct{}{1: {}}, map[string]*float64{"": nil}, new(stamp), nil},
		{
			new(true), new(new(-1)), &struct{ Name *string }{new("a")}, &[]int{0, 1},
			[2]*struct{}{{}},
			map[string]*float64{"b": new(0.0), "a": new(1.5)},
			&stamp{time.Unix(3, 4).UTC()}, big.NewInt(5),
		},
	}
	text, restored := describeRows(t, rows...)
	requireGolden(t, "pointers", text)
	for key, want := range rows {
		require.Equal(t, want, restored.get(t, key))
	}
}

func fullKinds() *pb.Kinds {
	return &pb.Kinds{
		Text: "é", Flag: true, Color: -2, I32: -3, S32: -4, Sf32: -5, U32: 6, F32: 7, I64: -8, S64: math.MinInt64, Sf64: -10,
		U64: math.MaxUint64, F64: 12, Single: 1.5, Double: math.Copysign(0, -1), Data: []byte{0xff}, Last: 1,
		Card: &pb.Card{
			Age: new(int32(0)), Lines: []*pb.Line{{}, {Text: "a", Done: new(false)}}, ByName: map[string]*pb.Line{"b": {}, "aa": {Text: "c"}},
			Secret: &pb.Card_Hint{Hint: new(pb.Line)}, Codes: []uint64{1}, Flags: map[int32]bool{1: false, -1: true},
		},
		OptionalSingle: new(float32(0)), OptionalData: []byte{}, OptionalColor: new(pb.Color_COLOR_NONE),
		S32List: []int32{0, -1}, SingleList: []float32{2}, ColorList: []pb.Color{1, 0}, DataList: [][]byte{nil, {1}}, TextList: []string{""},
		FlagList: []bool{true, false}, ByFlag: map[bool][]byte{true: nil, false: {2}}, ByU64: map[uint64]string{1 << 63: "x", 1: ""},
		BySf32: map[int32]float64{-1: 0, 0: 1}, ByS64: map[int64]pb.Color{-2: 1, 1: 0},
	}
}

func fullLegacy() *pb.Legacy {
	return &pb.Legacy{Id: new(int32(0)), Single: &pb.Legacy_Single{Count: new(int64(1))}, Many: []*pb.Legacy_Many{{}}, Numbers: []int32{1, 2}}
}

func TestMessagesInRowsEqualTheGoldenFile(t *testing.T) {
	kinds, restored := describeRows(t, nil, new(pb.Kinds), fullKinds())
	legacy, _ := describeRows(t, fullLegacy())
	requireGolden(t, "rows", kinds+legacy)
	require.Nil(t, restored.get(t, 0))
	require.Equal(t, pb.Describe(fullKinds()), pb.Describe(restored.get(t, 2)))
}

func describeCall[C any](command C) string {
	e := newEcho[C]()
	items := slices.DeleteFunc(e.Schema(), func(item string) bool { return !strings.HasPrefix(item, "command") })
	encoded := e.model.Encode(command)
	return fmt.Sprintf("%s\ncommand:\n%sanswer:\n%s\n", strings.Join(items, "\n"), hex.Dump(encoded), hex.Dump(e.execute(encoded)))
}

func TestMessagesInCallsEqualTheGoldenFile(t *testing.T) {
	type fields struct {
		Tree, Missing *pb.Tree
		At            stamp
	}
	tree := &pb.Tree{Children: []*pb.Tree{{Name: "a"}}}
	requireGolden(t, "calls", describeCall(fullKinds())+describeCall(fullLegacy())+describeCall(fields{tree, nil, stamp{time.Unix(3, 0)}}))
}

// plainCard has the fields of a Card, in the order of their numbers.
type (
	plainCard struct {
		Name   string
		Age    *int32
		Lines  []plainLine
		ByName map[string]plainLine
		Key    *[]byte
		Hint   *plainLine
		Ratio  float64
		Main   *plainLine
		Codes  []uint64
		Flags  map[int32]bool
	}
	plainLine struct {
		Text string
		Done *bool
	}
)

func plainCardOf(c *pb.Card) *plainCard {
	line := func(l *pb.Line) *plainLine {
		if l == nil {
			return nil
		}
		return &plainLine{l.GetText(), l.Done}
	}
	p := &plainCard{c.GetName(), c.Age, nil, map[string]plainLine{}, nil, line(c.GetHint()), c.GetRatio(), line(c.GetMain()), nil, map[int32]bool{}}
	p.Codes = append(p.Codes, c.GetCodes()...)
	maps.Copy(p.Flags, c.GetFlags())
	for _, l := range c.GetLines() {
		p.Lines = append(p.Lines, *line(l))
	}
	for name, l := range c.GetByName() {
		p.ByName[name] = *line(l)
	}
	if key, isSet := c.GetSecret().(*pb.Card_Key); isSet {
		p.Key = &key.Key
	}
	return p
}

// rowsIn returns the part of a snapshot that follows its head, which has the names of the fields.
func rowsIn(snapshot []byte) []byte {
	const lengthAt, lengthEnd, checksumBytes = 16, 24, 4
	return snapshot[lengthEnd+new(big.Int).SetBytes(snapshot[lengthAt:lengthEnd]).Int64()+checksumBytes:]
}

func TestRowHasTheBytesOfTheSameStruct(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	messages, structs := newStore[*pb.Card](), newStore[*plainCard]()
	require.NoError(t, messages.activate(messages.Schema()))
	require.NoError(t, structs.activate(structs.Schema()))
	for range *rounds {
		card := random[*pb.Card](r)
		require.Equal(t, rowsIn(structs.put(t, plainCardOf(card)).save(t)), rowsIn(messages.put(t, card).save(t)), pb.Describe(card))
	}
}

func requireRowsSurvive[M proto.Message](t *testing.T, r *rand.Rand) {
	s, texts := newStore[M](), map[uint64]string{}
	for range *rounds {
		row := random[M](r)
		want := pb.Describe(row)
		hash, snapshot := s.put(t, row).StateHash(), s.save(t)
		got := s.get(t, 0)
		require.Equal(t, snapshot, s.put(t, got).save(t))
		s.put(t, random[M](r)) // The table may reuse the row's memory.
		require.Equal(t, want, pb.Describe(got))
		require.Contains(t, []string{"", want}, texts[hash])
		texts[hash] = want
	}
}

func TestGetReturnsACopyOfEveryKindOfField(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	requireRowsSurvive[*pb.Kinds](t, r)
	requireRowsSurvive[*pb.Legacy](t, r)
	requireRowsSurvive[*pb.NarrowCard](t, r)
}

func TestAllNaNsHaveOneHash(t *testing.T) {
	hash := func(bits32 uint32, bits64 uint64) uint64 {
		return newStore[*pb.Kinds]().put(t, &pb.Kinds{Single: math.Float32frombits(bits32), Double: math.Float64frombits(bits64)}).StateHash()
	}
	require.Equal(t, hash(0x7fc00000, 0x7ff8<<48), hash(0xff800001, 0xfff0<<48|1))
}

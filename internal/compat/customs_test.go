package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/test/messages/pb"
)

// This file is the application that wrote testdata/*/customs*. It must compile against 0.10.0, and behave as it did then.
// Its rows have pointers and protobuf messages, and its keys have bools and floats.

type (
	customs struct {
		Forms   oarlock.Table[int32, *pb.Kinds]
		Parcels oarlock.Table[lane, parcel]
	}
	lane struct {
		IsExpress bool
		Toll      float64
	}
	parcel struct {
		Duty    *int
		Cleared *stamp
		Sender  *struct{ Names []*string }
		Card    *pb.Card
	}
	stamp struct{ time.Time }
)

var (
	customsModel = oarlock.ModelOf(&customs{}).Named("customs").Strict().Atomic()
	declare      = oarlock.NewCommand(customsModel, "declare", (*customs).declare)
	listCustoms  = oarlock.NewQuery(customsModel, "list", (*customs).list)
)

// form returns a message with every kind of field. In the form 0, only the fields with presence are set.
func form(n int32) *pb.Kinds {
	if n == 0 {
		return &pb.Kinds{OptionalSingle: new(float32), OptionalData: []byte{}, OptionalColor: new(pb.Color), Card: &pb.Card{Age: new(int32)}}
	}
	line := &pb.Line{Text: fmt.Sprint("line ", n), Done: proto.Bool(n%2 == 0)}
	card := &pb.Card{
		Name: "å", Lines: []*pb.Line{line, {}}, ByName: map[string]*pb.Line{"b": line, "a": {}}, Secret: &pb.Card_Key{Key: []byte{0, 255}},
		Codes: []uint64{1 << 63}, Flags: map[int32]bool{-n: false, n: true},
	}
	if n%2 == 0 {
		card.Secret = &pb.Card_Hint{Hint: line}
	}
	return &pb.Kinds{
		Text: "form", Flag: true, Color: pb.Color_COLOR_RED, I32: -n, S32: n, Sf32: -n, U32: 1 << 31, F32: 7, I64: -1 << 40, S64: -2, Sf64: -3,
		U64: 1 << 63, F64: 9, Single: 0.5, Double: float64(n) / 4, Data: []byte{byte(n)}, Card: card,
		S32List: []int32{-1, n}, SingleList: []float32{0, 1.5}, ColorList: []pb.Color{1, 0}, DataList: [][]byte{{1}}, TextList: []string{"", "x"},
		FlagList: []bool{false, true}, ByFlag: map[bool][]byte{true: {1}, false: {2}}, ByU64: map[uint64]string{1 << 63: "high", 0: "low"},
		BySf32: map[int32]float64{-1: 0.25}, ByS64: map[int64]pb.Color{-5: 1}, Last: 1,
	}
}

// declare stores a form and a parcel, and returns the form that it replaces.
func (c *customs) declare(_ oarlock.Entry, f *pb.Kinds) (*pb.Kinds, error) {
	n := f.GetS32()
	before, _ := c.Forms.Get(n % 5)
	c.Forms.Put(n%5, f)
	var p parcel
	if n%3 != 1 {
		duty, name := int(n%3), fmt.Sprint("sender ", n)
		p = parcel{&duty, &stamp{time.Unix(int64(n)<<28, 5).UTC()}, &struct{ Names []*string }{[]*string{nil, &name}}, f.GetCard()}
	}
	c.Parcels.Put(lane{IsExpress: n%2 == 0, Toll: float64(n-6) / 2}, p)
	return before, nil
}

// customsRows is the whole state. Its encoding is canonical, unlike any output of the protobuf library.
type customsRows struct {
	Forms   []*pb.Kinds
	Lanes   []lane
	Parcels []parcel
}

func (c *customs) list(struct{}) (rows customsRows, _ error) {
	for _, f := range c.Forms.All() {
		rows.Forms = append(rows.Forms, f)
	}
	for key, p := range c.Parcels.All() {
		rows.Lanes, rows.Parcels = append(rows.Lanes, key), append(rows.Parcels, p)
	}
	return rows, nil
}

func encodedCustoms(s bankServer) []string {
	rows, err := s.Query(s.ctx, listCustoms.Encode(struct{}{}))
	require.NoError(s.t, err)
	return []string{fmt.Sprintf("%x", rows)}
}

// continueCustoms restarts a store, retries its calls, and executes further commands.
func continueCustoms(t *testing.T, dir string, with settings, calls []sessionCall) (r harborRecording) {
	machine := customsModel.New()
	s := startHarbor(t, dir, with, machine)
	for _, c := range calls {
		r.Sessions = append(r.Sessions, s.execute(c))
	}
	r.Stored = encodedCustoms(s)
	require.NoError(t, s.Close())
	r.Schema, r.Hash = itemsBelowLevel3(machine), machine.(statemachine.Hasher).StateHash()
	r.Schema = slices.DeleteFunc(r.Schema, func(item string) bool { return strings.HasPrefix(item, "name:") }) // 0.10.0 has none.
	s = startHarbor(t, dir, with, customsModel.New())
	for n := int32(12); n < 15; n++ {
		result, err := s.Propose(s.ctx, declare.Encode(form(n)))
		require.NoError(t, err)
		r.Results = append(r.Results, fmt.Sprintf("%x", result))
	}
	require.NoError(t, s.Close())
	s = startHarbor(t, dir, with, customsModel.New())
	r.Final = encodedCustoms(s)
	require.NoError(t, s.Close())
	return r
}

package messages

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
	"github.com/oarlock/oarlock/test/messages/pb"
)

func dropCardFields[S, C any](m *oarlock.Model[S, C, C]) {
	m.Dropped(new(pb.NarrowCard), 2, 4, 6).Dropped((*pb.NarrowCard)(nil), 7, 10).Dropped(new(pb.NarrowLine), 1)
}

func newStump() *echo[*pb.Stump] {
	return newEcho(func(m *oarlock.Model[*int, *pb.Stump, *pb.Stump]) { m.Dropped(new(pb.Stump), 2, 3, 4) })
}

// requireSameRefusal returns whether both programs execute the command.
func requireSameRefusal(t *testing.T, wire []byte, a, b server) bool {
	var reasons [2]string
	for i, s := range []server{a, b} {
		var err error
		reasons[i], err = s.Refusal(s.execute(bin(wire)))
		require.NoError(t, err)
		require.Equal(t, reasons[i] == "", s.Admit(bin(wire)) == nil)
	}
	require.Equal(t, reasons[0], reasons[1], "%x", wire)
	return reasons[0] == ""
}

// damaged returns the wire bytes of some random messages, and may change one byte.
func damaged[M proto.Message](t *testing.T, r *rand.Rand) []byte {
	var wire []byte
	for range 1 + r.IntN(3) {
		m := empty[M]()
		pb.Fill(r, m, 1+r.IntN(3))
		var err error
		wire, err = marshal.MarshalAppend(wire, m)
		require.NoError(t, err)
	}
	if len(wire) > 0 && r.IntN(2) == 0 {
		wire[r.IntN(len(wire))] = byte(r.Uint32())
	}
	return wire
}

func TestProgramsWithAndWithoutNumbersExecuteTheSameCommands(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	wide, narrow, tree, stump := newEcho[*pb.Card](), newEcho[*pb.NarrowCard](dropCardFields), newEcho[*pb.Tree](), newStump()
	require.Subset(t, wide.Schema(), withoutNames(narrow.Schema())) // Packing, syntax and API are in no item.
	require.NoError(t, stump.activate(tree.Schema()))
	for _, addsFields := range []bool{true, false} {
		if addsFields {
			require.NoError(t, wide.activate(narrow.Schema()))
		} else {
			require.NoError(t, wide.activate(wide.Schema()))
			require.NoError(t, narrow.activate(wide.Schema()))
		}
		outcomes := map[bool]int{}
		for range 4 * *rounds {
			requireSameRefusal(t, damaged[*pb.Tree](t, r), tree.server, stump.server)
			wire := damaged[*pb.Card](t, r)
			isExecuted := requireSameRefusal(t, wire, wide.server, narrow.server)
			outcomes[isExecuted]++
			if isExecuted {
				common, _, err := narrow.model.Decode(wide.model.Encode(wide.received))
				require.NoError(t, err)
				require.Equal(t, pb.Describe(common), pb.Describe(narrow.received), "%x", wire)
			}
		}
		require.Len(t, outcomes, 2)
	}
}

func TestNewNumberIsInNoResultOrRowUntilItIsActive(t *testing.T) {
	card := &pb.Card{Name: "a", Age: new(int32(0)), Lines: []*pb.Line{{Text: "new", Done: new(true)}}}
	const activePart = `[1="a" 3=[[2=true]]]`
	e := newEcho[*pb.Card]()
	require.NoError(t, e.activate(newEcho[*pb.NarrowCard]().Schema()))
	_, err := e.call(card)
	require.ErrorIs(t, err, errRejected)
	e.replace = func(*pb.Card) *pb.Card { return card }
	result, err := e.call(nil)
	require.NoError(t, err)
	require.Equal(t, activePart, pb.Describe(result))

	s := newStore[*pb.Card]()
	require.NoError(t, s.activate(newStore[*pb.NarrowCard]().Schema()))
	row := s.put(t, card).get(t, 0)
	require.Equal(t, activePart, pb.Describe(row))
	require.True(t, row.ByName != nil && row.Flags != nil, "a command could not write to the maps")
	notes := s.Inspect().Notes
	require.Len(t, notes, 2)
	require.Contains(t, notes[0], "state.Rows[].2 before it was active")
	require.Contains(t, notes[1], "state.Rows[].3[].1 before it was active")
}

// addPaths adds the path of each field that is set in m, as a schema writes it.
func addPaths(paths map[string]bool, path string, m protoreflect.Message) {
	for f, v := range m.Range {
		own := fmt.Sprintf("%s.%d", path, f.Number())
		paths[own] = true
		switch {
		case f.Message() == nil, f.IsMap() && f.MapValue().Message() == nil:
		case f.IsMap():
			for _, value := range v.Map().Range {
				addPaths(paths, own+"[]", value.Message())
			}
		case f.IsList():
			for i := range v.List().Len() {
				addPaths(paths, own+"[]", v.List().Get(i).Message())
			}
		default:
			addPaths(paths, own, v.Message())
		}
	}
}

func TestNotesNameExactlyTheNumbersThatARowHasLost(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	notedPath := regexp.MustCompile(`wrote to (\S+) before it was active`)
	for range *rounds / 2 {
		s := newStore[*pb.Card]()
		isInactive := func(item string) bool { // Only scalars, so that no lost field lies inside another.
			return strings.HasPrefix(item, "state.Rows[].") && !strings.Contains(item, "message") && r.IntN(2) == 0
		}
		require.NoError(t, s.activate(slices.DeleteFunc(slices.Clone(s.Schema()), isInactive)))
		card := new(pb.Card)
		for range 1 + r.IntN(8) { // Lists and maps get several elements, which set different fields.
			proto.Merge(card, random[*pb.Card](r))
		}
		lost, kept, noted := map[string]bool{}, map[string]bool{}, map[string]bool{}
		addPaths(lost, "state.Rows[]", card.ProtoReflect())
		addPaths(kept, "state.Rows[]", s.put(t, card).get(t, 0).ProtoReflect())
		maps.DeleteFunc(lost, func(path string, _ bool) bool { return kept[path] })
		for _, match := range notedPath.FindAllStringSubmatch(strings.Join(s.Inspect().Notes, "\n"), -1) {
			noted[match[1]] = true
		}
		require.Equal(t, lost, noted, "the notes differ from the losses of %s", pb.Describe(card))
	}
}

func TestInactiveFieldBehindAPointerHasANote(t *testing.T) {
	type (
		before struct{ Home *struct{ Town string } }
		home   struct {
			Town         string
			Floor, Rooms *int
		}
	)
	s := newStore[*struct{ Home *home }]()
	require.NoError(t, s.activate(newStore[*before]().Schema()))
	require.Equal(t, &home{Town: "a"}, s.put(t, nil, &struct{ Home *home }{&home{Town: "a", Floor: new(0)}}).get(t, 1).Home)
	require.Len(t, s.Inspect().Notes, 1)
	require.Contains(t, s.Inspect().Notes[0], "state.Rows[].Home.Floor")
}

func TestReservedNumberIsNotDropped(t *testing.T) {
	const advice = "call Dropped(new(pb.NarrowCard), 10) on the model"
	wide := newStore[*pb.Card]().put(t, &pb.Card{Flags: map[int32]bool{1: true, 2: true}, Secret: &pb.Card_Hint{}})
	lacking := newStore(func(m *oarlock.Model[*one[*pb.NarrowCard], int, int]) { m.Dropped(new(pb.NarrowLine), 1) })
	require.ErrorContains(t, lacking.activate(wide.Schema()), advice)
	require.ErrorContains(t, lacking.Restore(bytes.NewReader(wide.save(t))), advice)

	dropping := newStore[*pb.NarrowCard](dropCardFields)
	require.NoError(t, dropping.activate(wide.Schema()))
	require.NoError(t, dropping.Restore(bytes.NewReader(wide.save(t))))
	require.Equal(t, map[string]uint64{"state.Rows[].10": 2, "state.Rows[].6": 1}, dropping.Inspect().DroppedElements)

	calls, command := newEcho[*pb.NarrowCard](), newEcho[*pb.Card]().model.Encode(&pb.Card{Flags: map[int32]bool{1: true}})
	require.NoError(t, calls.activate(newEcho[*pb.Card]().Schema()))
	require.ErrorContains(t, calls.Admit(command), advice)
	defer func() { require.ErrorContains(t, recover().(*statemachine.Broken).Err, advice) }()
	calls.execute(command)
}

func TestChangeOfAFieldsTypeStopsTheProgram(t *testing.T) {
	for old, others := range map[string][]string{
		".2 *sint32":             {".2 sint32", ".2 *int32", ".2 []sint32", ".2 *sint32 oneof=secret"},
		".5 *bytes oneof=secret": {".5 *bytes", ".5 *bytes oneof=other", ".5 *string oneof=secret"},
		".8 *message":            {".8 *group", ".8 *struct"},
		".10 map[int32]bool":     {".10 map[sint32]bool"},
	} {
		for _, other := range others {
			for _, s := range []server{newStore[*pb.Card]().server, newEcho[*pb.Card]().server} {
				items := strings.Split(strings.ReplaceAll(strings.Join(s.Schema(), "\n"), old, other), "\n")
				number, description, _ := strings.Cut(other, " ")
				require.ErrorContains(t, s.activate(slices.Sorted(slices.Values(items))), number+" has type "+description+" in the group")
			}
		}
	}
}

// weekday has an encoding method that rows ignore.
type weekday int

func (weekday) MarshalText() ([]byte, error) { return []byte("day"), nil }

func TestPointerIsAnotherTypeOnlyInARow(t *testing.T) {
	type (
		value   struct{ Day weekday }
		pointer struct{ Day *weekday }
	)
	require.ErrorContains(t, newStore[pointer]().activate(newStore[value]().Schema()), "Day has type int in the group, but *int")
	require.ErrorContains(t, newStore[value]().activate(newStore[pointer]().Schema()), "Day has type *int in the group, but int")
	require.ErrorContains(t, newStore[*value]().activate(newStore[value]().Schema()), "has type table[int]struct in the group")
	require.Equal(t, newEcho[value]().Schema(), newEcho[*pointer]().Schema())
	require.Equal(t, newStore[time.Time]().Schema(), newStore[stamp]().Schema())
}

func program[M proto.Message](answer M) func() oarlock.StateMachine {
	model := oarlock.NewModel(new(one[M]), func(s *one[M], e oarlock.Entry, m M) (M, error) {
		old, _ := s.Rows.Get(int(e.Index % 3))
		s.Rows.Put(int(e.Index%3), m)
		return old, nil
	}).Strict().Atomic()
	oarlock.NewQuery(model, "echo", func(*one[M], M) (M, error) { return answer, nil })
	return model.New
}

func TestSmtestAllowsNewNumbersInAnAnswerButNoOtherValues(t *testing.T) {
	slowtest.Mark(t)
	calls, previous := newEcho[*pb.NarrowCard](), pb.NarrowCard_builder{Title: "a"}.Build()
	options := smtest.Options{
		Command:  func(r *rand.Rand) []byte { return calls.model.Encode(random[*pb.NarrowCard](r)) },
		Query:    func(*rand.Rand) []byte { return calls.query.Encode(nil) },
		Previous: program(previous),
	}
	for name, keepsAnswers := range map[string]bool{"a": true, "b": false} {
		report, err := smtest.Check(program(&pb.Card{Name: name, Ratio: 1}), options)
		require.NoError(t, err)
		require.Equal(t, keepsAnswers, !strings.Contains(fmt.Sprint(report), "get different answers"), "%v", report)
	}
}

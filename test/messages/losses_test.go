package messages

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/test/messages/pb"
)

const cutText = "caf\xc3"

// tryPut returns the refusal of a command that stores a row under the key 0.
func (s *store[V]) tryPut(t *testing.T, row V) string {
	s.next = func(table *oarlock.Table[int, V]) { table.Put(0, row) }
	reason, err := s.Refusal(s.execute([]byte{0}))
	require.NoError(t, err)
	return reason
}

func addUnknown(m proto.Message, number protowire.Number) {
	unknown := protowire.AppendTag(m.ProtoReflect().GetUnknown(), number, protowire.VarintType)
	m.ProtoReflect().SetUnknown(append(unknown, 1))
}

const droppedNumber = 19

// spoil gives a card some flaws, and returns how the refusal of each begins.
func spoil(r *rand.Rand, card *pb.Card) (refusals []string) {
	for range r.IntN(4) {
		line, path := new(pb.Line), "state.Rows[].3[]"
		if r.IntN(2) == 0 {
			card.Lines = append(card.Lines, line)
		} else {
			proto.Merge(card, &pb.Card{ByName: map[string]*pb.Line{"": {}}})
			card.ByName[fmt.Sprint("line", len(card.ByName))], path = line, "state.Rows[].4[]"
		}
		switch number := protowire.Number(20 + r.IntN(5)); r.IntN(5) {
		case 0:
			addUnknown(line, droppedNumber)
		case 1:
			addUnknown(line, number)
			refusals = append(refusals, fmt.Sprintf("%s.%d is an unknown field", path, number))
		case 2:
			addUnknown(card, droppedNumber) // Only a line drops it.
			refusals = append(refusals, fmt.Sprintf("state.Rows[].%d is an unknown field", droppedNumber))
		case 3:
			line.Text = cutText
			refusals = append(refusals, path+".1: a string is not valid UTF-8")
		default:
			proto.Merge(card, &pb.Card{ByName: map[string]*pb.Line{cutText: {}}})
			refusals = append(refusals, "state.Rows[].4: a string is not valid UTF-8")
		}
	}
	return refusals
}

func TestPutStoresAMessageWholeOrRefusesIt(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	drop := func(m *oarlock.Model[*one[*pb.Card], int, int]) { m.Dropped(new(pb.Line), droppedNumber) }
	s, old := newStore(drop), newStore(drop)
	require.NoError(t, old.activate(old.Schema()))
	for range 2 * *rounds {
		card, before := random[*pb.Card](r), s.StateHash()
		refusals := spoil(r, card)
		if reason := s.tryPut(t, card); refusals == nil {
			require.Empty(t, reason)
			require.Equal(t, pb.Describe(card), pb.Describe(s.get(t, 0)))
		} else {
			require.Contains(t, reason, "the table state.Rows cannot store a row: "+slices.Min(refusals))
			require.Equal(t, before, s.StateHash())
		}
		require.Equal(t, pb.Describe(card), pb.Describe(old.put(t, card).get(t, 0)), "level 2")
	}
}

func TestPutRefusesAnExtensionAlikeWhetherOrNotTheBuildKnowsIt(t *testing.T) {
	known, unknown, damaged := new(pb.Legacy), new(pb.Legacy), new(pb.Legacy)
	proto.SetExtension(known, pb.E_Extra, int32(1))
	addUnknown(unknown, pb.E_Extra.TypeDescriptor().Number())
	damaged.ProtoReflect().SetUnknown([]byte{0x80})
	s := newStore[*pb.Legacy]()
	require.Contains(t, s.tryPut(t, known), "is an unknown field or an extension")
	require.Equal(t, s.tryPut(t, known), s.tryPut(t, unknown))
	require.Contains(t, s.tryPut(t, damaged), "not valid wire bytes")
}

func TestStoredRowWithInvalidTextCanBeReadAndWrittenBack(t *testing.T) {
	old, s := newStore[*pb.Card](), newStore[*pb.Card]()
	require.NoError(t, old.activate(old.Schema()))
	require.NoError(t, s.Restore(bytes.NewReader(old.put(t, &pb.Card{Name: cutText}).save(t))))
	card := s.get(t, 0)
	card.Ratio = 1
	require.Empty(t, s.tryPut(t, card))
	require.Equal(t, pb.Describe(&pb.Card{Name: cutText, Ratio: 1}), pb.Describe(s.get(t, 0)))
	require.Contains(t, s.tryPut(t, &pb.Card{Name: "x" + cutText}), "UTF-8")
	require.Contains(t, s.tryPut(t, &pb.Card{Main: &pb.Line{Text: cutText}}), "UTF-8")
}

func TestListingCarriesInvalidTextAsItIs(t *testing.T) {
	cards := []*pb.Card{{Name: "whole"}, {Name: cutText, ByName: map[string]*pb.Line{cutText: {Text: cutText}}}}
	e := newEcho[[]*pb.Card]()
	e.replace = func([]*pb.Card) []*pb.Card { return cards }
	result, err := e.call(nil)
	require.NoError(t, err)
	require.Equal(t, pb.Describe(cards[1]), pb.Describe(result[1]))

	require.NoError(t, e.activate(e.Schema())) // At level 2, only the command keeps its old result.
	answer, err := e.query.Ask(t.Context(), e.server, nil)
	require.NoError(t, err)
	require.Equal(t, pb.Describe(cards[1]), pb.Describe(answer[1]))
	_, err = e.call(nil)
	require.ErrorContains(t, err, "the command was executed, but its result cannot be encoded")
}

func TestOlderCallerWritesBackTheFieldsThatItLacks(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	newer, older, dropping := newEcho[*pb.Card](), newEcho[*pb.NarrowCard](), newEcho[*pb.NarrowCard](dropCardFields)
	for range *rounds {
		card := random[*pb.Card](r)
		newer.replace = func(*pb.Card) *pb.Card { return card }
		answer, err := older.query.Ask(t.Context(), newer.server, nil)
		require.NoError(t, err)
		result, err := older.model.Propose(t.Context(), newer.server, nil)
		require.NoError(t, err)

		want := proto.CloneOf(card)
		want.Name, want.Ratio = "edited", card.Ratio // A clone loses a negative zero.
		setsPassword := r.IntN(2) == 0               // It must win over an unknown member of its oneof.
		if setsPassword {
			want.Secret = &pb.Card_Key{Key: []byte("new")}
		}
		for _, read := range []*pb.NarrowCard{answer, result} {
			read.SetTitle("edited")
			if setsPassword {
				read.SetPassword([]byte("new"))
			}
			_, err = older.model.Propose(t.Context(), newer.server, read)
			require.NoError(t, err)
			require.Equal(t, pb.Describe(want), pb.Describe(newer.received))
		}

		// A caller does not keep the numbers that it drops, which the leader rejects after their removal.
		answer, err = dropping.query.Ask(t.Context(), newer.server, nil)
		require.NoError(t, err)
		_, err = dropping.call(answer)
		require.NoError(t, err)
	}
}

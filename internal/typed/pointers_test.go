package typed

import (
	"math/rand/v2"
	"net"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"
)

// silent has an encoding method that returns nil.
type silent struct{}

func (silent) MarshalText() ([]byte, error) { return nil, nil }
func (*silent) UnmarshalText([]byte) error  { return nil }

// null encodes itself as nil.
type null struct{}

func (null) EncodeMsgpack(e *msgpack.Encoder) error  { return e.EncodeNil() }
func (*null) DecodeMsgpack(d *msgpack.Decoder) error { return d.DecodeNil() }

func randomTypeWithPointers(r *rand.Rand, depth int) reflect.Type {
	if depth == 0 {
		leaves := []any{0, []byte{}, []string{}, net.IP{}, silent{}, null{}}
		return reflect.TypeOf(leaves[r.IntN(len(leaves))])
	}
	switch inner := randomTypeWithPointers(r, depth-1); r.IntN(6) {
	case 0:
		return reflect.SliceOf(inner)
	case 1:
		return reflect.MapOf(stringType, inner)
	case 2:
		return reflect.StructOf([]reflect.StructField{{Name: "A", Type: inner}})
	default:
		return reflect.PointerTo(inner)
	}
}

// fillPointers leaves some parts of v nil. It reports whether a pointer leads to a value that has no encoding but nil.
func fillPointers(r *rand.Rand, v reflect.Value) (isUnsendable bool) {
	switch t := v.Type(); {
	case t.Name() != "" || isBytes(t):
	case t.Kind() == reflect.Struct:
		return fillPointers(r, v.Field(0))
	case r.IntN(3) == 0:
	case t.Kind() == reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		return fillPointers(r, v.Elem()) || t.Elem() == reflect.TypeFor[null]() || t.Elem().Kind() == reflect.Pointer && v.Elem().IsNil()
	default:
		element := reflect.New(t.Elem()).Elem()
		isUnsendable = fillPointers(r, element)
		if t.Kind() == reflect.Slice {
			v.Set(reflect.Append(v, element))
		} else {
			makeMaps(v)
			v.SetMapIndex(reflect.ValueOf("k"), element)
		}
	}
	return isUnsendable
}

// pointersIn describes v, without the difference between nil and empty containers.
func pointersIn(v reflect.Value) (text string) {
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			return "nil"
		}
		return "&" + pointersIn(v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			text += pointersIn(field)
		}
	case reflect.Slice, reflect.Map:
		for _, element := range v.Seq2() {
			text += "," + pointersIn(element)
		}
	}
	return "(" + text + ")"
}

func TestPointerInACallArrivesOrTheCallFails(t *testing.T) {
	failures := 0
	for seed := range uint64(1000) {
		r := rand.New(rand.NewPCG(seed, 3))
		sent := reflect.New(randomTypeWithPointers(r, 1+r.IntN(4))).Elem()
		isUnsendable := fillPointers(r, sent)
		s := newState(t, reflect.ValueOf(map[int]int{}), sent.Type())
		s.FollowLevel(level3)
		command, commandErr := s.codec.Encode(Unnamed, sent.Addr().Interface())
		result, resultErr := answer(t, s, sent)
		if isUnsendable {
			failures++
			require.ErrorIs(t, commandErr, errPointerToNil, "seed %d", seed)
			require.ErrorIs(t, resultErr, ErrUnencodedResult, "seed %d", seed)
			require.Contains(t, s.Inspect().CallProblems[0], "would arrive as nil", "seed %d", seed)
			continue
		}
		require.NoError(t, commandErr, "seed %d", seed)
		require.NoError(t, resultErr, "seed %d", seed)
		require.Equal(t, pointersIn(sent), pointersIn(reflect.ValueOf(result)), "seed %d", seed)

		s.FollowLevel(level2) // A command needs no level.
		received := reflect.New(sent.Type())
		require.NoError(t, s.DecodeCommand(Unnamed, command, received.Interface()), "seed %d", seed)
		require.Equal(t, pointersIn(sent), pointersIn(received.Elem()), "seed %d", seed)
	}
	require.Positive(t, failures)
}

func TestOnlyACommandsResultLosesAPointerAtLevel2(t *testing.T) {
	list := reflect.TypeFor[*[]int]()
	c, err := NewCodec(reflect.ValueOf(map[int]int{}), list, list)
	require.NoError(t, err)
	query, err := c.AddQuery("list", list, list)
	require.NoError(t, err)
	s, err := c.NewState()
	require.NoError(t, err)
	for call, want := range map[Call]string{Unnamed: "\xc0", query: "\x90"} {
		encoded, err := s.EncodeAnswer(call, Refusal{}, new(new([]int)))
		require.NoError(t, err)
		require.Equal(t, successHead+want, string(encoded))
	}
}

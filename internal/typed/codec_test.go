package typed

import (
	"bytes"
	"fmt"
	"maps"
	"math/big"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// cents has functions that are registered with the library. They write it as a string.
type cents struct{ Amount int }

// ranking writes itself as a map, with the highest key first.
type ranking map[string]int

func (r ranking) EncodeMsgpack(e *msgpack.Encoder) error {
	err := e.EncodeMapLen(len(r))
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(r))) {
		if err == nil {
			err = e.EncodeMulti(key, r[key])
		}
	}
	return err
}

// span writes two values in a row. Its Length is a cache, which it does not write.
type span struct {
	Name       string
	To, Length int
}

func (s span) EncodeMsgpack(e *msgpack.Encoder) error { return e.EncodeMulti(s.Name, s.To) }

func (s *span) DecodeMsgpack(d *msgpack.Decoder) error {
	err := d.DecodeMulti(&s.Name, &s.To)
	if s.To < 0 {
		panic("negative")
	}
	return err
}

func TestRegisteredFunctionsAreUsedEverywhere(t *testing.T) {
	type till struct{ Cash []cents }
	c, err := NewCodec(reflect.ValueOf(&till{}), reflect.TypeFor[till](), reflect.TypeFor[till]())
	require.NoError(t, err)
	// A model in a package variable is older than the registration.
	msgpack.Register(cents{}, func(e *msgpack.Encoder, v reflect.Value) error {
		return e.EncodeString(fmt.Sprint(v.Field(0).Int(), "c"))
	}, func(d *msgpack.Decoder, v reflect.Value) error {
		text, err := d.DecodeString()
		if err == nil {
			_, err = fmt.Sscanf(text, "%dc", v.Field(0).Addr().Interface())
		}
		return err
	})
	value, encoded := till{[]cents{{25}}}, "\x81\xa4Cash\x91\xa325c"
	for _, items := range [][]string{nil, c.Schema()} {
		s, err := c.NewState()
		require.NoError(t, err)
		require.NoError(t, s.SetSchema(uint64(min(len(items), 1)), items))
		command, err := c.Encode(Unnamed, &value)
		require.NoError(t, err)
		require.Equal(t, encoded, string(command))
		require.NoError(t, s.admit(Unnamed, command))
		require.Error(t, s.admit(Unnamed, []byte("\x81\xa4Cash\x91\xa3all")))
		require.NoError(t, s.DecodeCommand(Unnamed, command, s.Modify()))
		answer, err := s.EncodeAnswer(Unnamed, Refusal{}, s.Read())
		require.NoError(t, err)
		require.Equal(t, "\x92\xa0"+encoded, string(answer))
		snapshot, err := s.Snapshot()
		require.NoError(t, err)
		require.Equal(t, encoded, string(snapshot))
		require.NoError(t, s.Restore(snapshot))
		require.Equal(t, &value, s.Read())
	}
}

func TestTypeWithStreamMethodsKeepsItsEncoding(t *testing.T) {
	type booking struct {
		When  span
		Seats int
	}
	value := booking{span{"may", 9, 0}, 2}
	released, err := msgpack.Marshal(&value)
	require.NoError(t, err)
	for _, legacy := range []bool{true, false} {
		s, restored := newState(t, reflect.ValueOf(&booking{}), reflect.TypeFor[booking]()), newState(t, reflect.ValueOf(&booking{}), stringType)
		if legacy {
			require.NoError(t, s.SetSchema(0, nil))
		}
		require.NoError(t, s.admit(Unnamed, released))
		require.NoError(t, s.DecodeCommand(Unnamed, released, s.Modify()))
		require.Equal(t, &value, s.Read())
		s.Modify().(*booking).When.Length = 3
		transfer(t, s, restored) // The cache does not count towards the hash.
		require.Equal(t, &value, restored.Read())
		restored.Modify().(*booking).When.To++
		require.NotEqual(t, s.Hash(), restored.Hash())

		require.ErrorContains(t, s.DecodeCommand(Unnamed, []byte("\x81\xa4When\xa0\xff"), new(booking)), "panicked: negative")
		require.ErrorContains(t, s.DecodeCommand(Unnamed, []byte("\x81\xa4When\xdb\xff\xff\xff\xff"), new(booking)), "EOF")
	}
}

func TestMapsInResultsAreSortedUnlessTheyEncodeThemselves(t *testing.T) {
	type result struct {
		Plain map[int8]map[string]bool
		Own   ranking
	}
	value := result{map[int8]map[string]bool{3: nil, 1: {"b": true, "c": true, "a": false}, 2: {}}, ranking{"x": 1, "y": 2, "z": 3}}
	const want = "\x92\xa0\x82\xa5Plain\x83\xd0\x01\x83\xa1a\xc2\xa1b\xc3\xa1c\xc3\xd0\x02\x80\xd0\x03\xc0\xa3Own\x83\xa1z\x03\xa1y\x02\xa1x\x01"
	s := newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeFor[result]())
	for _, items := range [][]string{nil, s.codec.Schema()} {
		require.NoError(t, s.SetSchema(uint64(min(len(items), 1)), items))
		for range 50 {
			answer, err := s.EncodeAnswer(Unnamed, Refusal{}, &value)
			require.NoError(t, err)
			require.Equal(t, want, string(answer))
		}
	}
}

func TestDepthLimitDoesNotReachBackToLegacyEntries(t *testing.T) {
	nested := func(depth int) []byte { return append(bytes.Repeat([]byte("\x81\xa4Next"), depth), 0xc0) }
	finalized, legacy := newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeFor[request]()), legacyState(t)
	for _, s := range []*State{finalized, legacy} {
		require.NoError(t, s.admit(Unnamed, nested(commandDepthMax)))
		require.NoError(t, s.DecodeCommand(Unnamed, nested(commandDepthMax), new(request)))
		require.ErrorIs(t, s.admit(Unnamed, nested(commandDepthMax+1)), errTooDeep)
	}
	require.ErrorIs(t, finalized.DecodeCommand(Unnamed, nested(commandDepthMax+1), new(request)), errTooDeep)
	require.NoError(t, legacy.DecodeCommand(Unnamed, nested(commandDepthMax+1), new(request)))

	unknown := append([]byte("\x81\xa5Other"), nested(commandDepthMax)...)
	require.ErrorIs(t, legacy.admit(Unnamed, unknown), errTooDeep)
	require.NoError(t, legacy.DecodeCommand(Unnamed, unknown, new(request)))
}

func TestAdmissionLimitsTheMemoryOfACommand(t *testing.T) {
	slowtest.Mark(t)
	type page [40 << 20]byte
	// Each nil stands for a whole page.
	pages := func(n int) []byte { return append(appendLength(nil, n, arrayCodes), bytes.Repeat([]byte{0xc0}, n)...) }
	s := newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeFor[[]page]())
	require.NoError(t, s.admit(Unnamed, pages(1)))
	require.ErrorIs(t, s.admit(Unnamed, pages(2)), errTooLarge)

	for _, c := range []struct {
		into    any
		command string
		bytes   int64
	}{
		{new([]int64), "\x93\x01\x02\x03", 24},
		{new(map[int32]int32), "\x83\x01\x01\x02\x02\x03\x03", 48 + 8*8},
		{new([2]map[int32]int32), "\x92\x80\xc0", 48},
		{new([2]big.Rat), "\x92\xa41e10\xa51e-20", 30},
		{new([3]*int64), "\x93\x01\x02\x03", 24},
	} {
		v := reflect.ValueOf(c.into).Elem()
		for budget, want := range map[int64]error{c.bytes: errTooLarge, c.bytes + 1: nil} {
			v.SetZero()
			d := decoder{reader: reader{data: []byte(c.command)}, depthMax: commandDepthMax, budget: budget}
			require.Equal(t, want, d.decode(new(Codec).newTree(commandRoot, v.Type(), reflect.Value{}, false).root, v), "%s", v.Type())
		}
	}
}

// asArrays encodes every struct as an array of its fields.
func asArrays(t *testing.T, v any) []byte {
	var b bytes.Buffer
	e := msgpack.NewEncoder(&b)
	e.UseArrayEncodedStructs(true)
	require.NoError(t, e.Encode(v))
	return b.Bytes()
}

// requireAdmissionLikeDecoding damages a command more and more. Admission, which builds only a part of the value, must
// find the same error as decoding.
func requireAdmissionLikeDecoding(t *testing.T, r *rand.Rand, s *State, command []byte) {
	command = bytes.Clone(command)
	for range 5 {
		if err := s.DecodeCommand(Unnamed, command, reflect.New(s.codec.calls[Unnamed].argument).Interface()); err != nil {
			require.ErrorContains(t, s.admit(Unnamed, command), err.Error(), "%x", command)
		} else {
			require.NoError(t, s.admit(Unnamed, command), "%x", command)
		}
		command[r.IntN(len(command))] = byte(r.Int())
	}
}

func TestArraysFillTheFieldsOfTheActiveSchema(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 1))
		before, after := randomTypes(r, 1+r.IntN(3)) // The new fields come first.
		if strings.Contains(before.String(), "octet") {
			continue // The library cannot encode it inside a map.
		}
		if strings.Contains(before.String(), "letters") {
			continue // Equal values have different bytes.
		}
		old := newState(t, reflect.ValueOf(map[int]int{}), before)
		upgraded := newState(t, reflect.ValueOf(map[int]int{}), after, old.items...)
		command := asArrays(t, fill(r, reflect.New(before).Elem()).Addr().Interface())
		var answers [2][]byte
		var refusals [2]error
		for i, s := range []*State{old, upgraded} {
			into := reflect.New(s.codec.calls[Unnamed].argument).Interface()
			refusals[i] = s.DecodeCommand(Unnamed, command, into)
			answers[i], _ = s.EncodeAnswer(Unnamed, Refusal{}, into)
		}
		requireAdmissionLikeDecoding(t, r, upgraded, command)
		require.Equal(t, refusals[0], refusals[1], "seed %d", seed)
		require.Equal(t, answers[0], answers[1], "seed %d", seed)

		released := reflect.New(before).Interface()
		if err := msgpack.Unmarshal(command, released); err == nil && !strings.Contains(before.String(), "shadowed") {
			require.NoError(t, refusals[0], "seed %d", seed)
			want, err := old.EncodeAnswer(Unnamed, Refusal{}, released)
			require.NoError(t, err)
			require.Equal(t, want, answers[0], "seed %d", seed)
		}
	}
}

func TestArraysThatCouldBeMisreadAreRefused(t *testing.T) {
	stateOf := func(command any, items ...string) *State {
		return newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeOf(command), items...)
	}
	type pair struct{ A, B int }
	s := stateOf(pair{})
	require.NoError(t, s.admit(Unnamed, []byte{0x92, 1, 2}))
	require.ErrorContains(t, s.admit(Unnamed, []byte{0x91, 1}), "send a map")
	require.ErrorContains(t, s.admit(Unnamed, []byte("\x81\xa2#0\x01")), `no field "#0"`)
	require.ErrorContains(t, stateOf(shadowed{}).admit(Unnamed, []byte{0x93, 1, 2, 3}), "send a map")
	require.ErrorAs(t, stateOf(struct{ B int }{}, s.items...).DecodeCommand(Unnamed, []byte{0x92, 1, 2}, new(struct{ B int })), new(*LackError))

	keyed := stateOf(map[pair]int{})
	var command map[pair]int
	require.NoError(t, keyed.DecodeCommand(Unnamed, []byte{0x81, 0x92, 1, 2, 3}, &command))
	require.Equal(t, map[pair]int{{1, 2}: 3}, command)
	require.ErrorContains(t, stateOf(map[struct{ B, A int }]int{}).SetSchema(1, keyed.items), "the command has type")
}

func TestModelWithTooManyPathsStillFollowsTheRulesOfItsGroup(t *testing.T) {
	type (
		level1 struct{ A, B, C, D, E, F, G, H, I, J, K []int8 }
		level2 struct{ A, B, C, D, E, F, G, H, I, J, K []level1 }
		level3 struct{ A, B, C, D, E, F, G, H, I, J, K []level2 }
		level4 struct{ A, B, C, D, E, F, G, H, I, J, K []level3 }
	)
	s := newState(t, reflect.ValueOf(&level4{}), reflect.TypeFor[int8]())
	schema, wraps := s.codec.Schema(), []byte{0xcc, 200}
	require.Len(t, schema, 1, "a server calls SetSchema only if there is an item")
	require.NoError(t, s.SetSchema(0, nil))
	require.NoError(t, s.DecodeCommand(Unnamed, wraps, new(int8)))
	require.NoError(t, s.SetSchema(1, nil))
	require.NoError(t, s.ChangeSchema(schema))
	require.NoError(t, s.SetSchema(1, schema))
	require.ErrorContains(t, s.DecodeCommand(Unnamed, wraps, new(int8)), "out of range")

	small := newState(t, reflect.ValueOf(&level1{}), reflect.TypeFor[int8]())
	require.ErrorContains(t, s.SetSchema(1, small.items), "more than 10000 paths")
	require.NoError(t, small.SetSchema(1, schema))
}

// BenchmarkHash hashes states whose snapshots have about 100 MiB.
func BenchmarkHash(b *testing.B) {
	type account struct {
		Owner   string
		Balance int64
		Recent  []int64
	}
	for name, build := range map[string]func() any{
		"map of structs": func() any {
			accounts := map[string]account{}
			for i := range 1_000_000 {
				accounts[fmt.Sprintf("account-%08d", i)] = account{fmt.Sprintf("owner-%012d", i), int64(i), make([]int64, 4)}
			}
			return accounts
		},
		"map of numbers": func() any {
			numbers := map[int64]int64{}
			for i := range int64(5_800_000) {
				numbers[i] = i
			}
			return numbers
		},
		"slice of numbers": func() any { return new(make([]int64, 11_650_000)) },
	} {
		b.Run(name, func(b *testing.B) {
			v := reflect.Indirect(reflect.ValueOf(build()))
			n := new(Codec).newTree(stateRoot, v.Type(), v, false).root
			snapshot, err := encode(typedState, n, v)
			require.NoError(b, err)
			b.SetBytes(int64(len(snapshot)))
			for b.Loop() {
				hashOf(n, v)
			}
		})
	}
}

package typed

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

var scalars = []any{
	false, 0, int8(0), int16(0), int32(0), int64(0), uint(0), octet(0), uint16(0), uint32(0), uint64(0), 0.0, "",
	[]byte{},
	[]octet{},
}

// randomSimpleValue returns a value, and its type in an older program. Nearly all such types are simple.
func randomSimpleValue(r *rand.Rand) (v reflect.Value, older reflect.Type) {
	fields := make([]reflect.StructField, 1+r.IntN(1+r.IntN(18)))
	for i := range fields {
		from := scalars
		if r.IntN(30) == 0 {
			from = []any{float32(0), [2]byte{}, []int{}, writeOnly(0), Stamp{}}
		}
		fields[i] = reflect.StructField{Name: fmt.Sprint("F", i), Type: reflect.TypeOf(from[r.IntN(len(from))])}
		if r.IntN(10) == 0 {
			fields[i].Tag = reflect.StructTag(fmt.Sprintf(`oarlock:"was=Old%d"`, i))
		}
	}
	if r.IntN(4) == 0 {
		return fill(r, reflect.New(fields[0].Type).Elem()), fields[0].Type
	}
	v = fill(r, reflect.New(reflect.StructOf(fields)).Elem())
	for i := range fields {
		if f := v.Field(i); f.CanFloat() {
			f.SetFloat([]float64{f.Float(), math.Copysign(0, -1), math.NaN()}[r.IntN(3)])
		}
	}
	v.Field(r.IntN(len(fields))).SetZero()
	return v, reflect.StructOf(slices.DeleteFunc(fields, func(reflect.StructField) bool { return r.IntN(10) == 0 }))
}

// outcomes describes everything that s makes of a value and of some input.
func outcomes(s *State, v reflect.Value, input []byte) string {
	command, commandErr := s.codec.Encode(Unnamed, v.Addr().Interface())
	answer, answerErr := s.EncodeAnswer(Unnamed, Refusal{}, v.Addr().Interface())
	argument, result := reflect.New(v.Type()), reflect.New(v.Type())
	argumentErr := s.DecodeCommand(Unnamed, input, argument.Interface())
	_, resultErr := s.codec.DecodeAnswer(Unnamed, append([]byte(successHead), input...), result.Interface())
	return fmt.Sprintf("%x %x %#v %#v %v", command, answer, argument.Elem(), result.Elem(),
		[]error{commandErr, answerErr, argumentErr, resultErr, s.admit(Unnamed, input)})
}

func TestSimpleTypesHaveTheSameOutcomesWithReflection(t *testing.T) {
	r, empty, shortened := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), reflect.ValueOf(map[int]int{}), 0
	for range 400 {
		v, older := randomSimpleValue(r)
		items := newState(t, empty, older).items
		quick, general := newState(t, empty, v.Type(), items...), newState(t, empty, v.Type(), items...)
		if r.IntN(4) == 0 {
			require.NoError(t, quick.SetSchema(0, nil))
			require.NoError(t, general.SetSchema(0, nil))
		}
		for _, call := range slices.Concat(general.trees.calls, general.codec.whole().calls) {
			call.argument.simple, call.result.simple = nil, nil
		}
		command, err := general.codec.Encode(Unnamed, v.Addr().Interface())
		require.NoError(t, err)
		inputs := [][]byte{command, command[:r.IntN(len(command))], append(slices.Clip(command), 0)}
		for range 8 {
			damaged := bytes.Clone(command)
			damaged[r.IntN(len(damaged))] = byte(r.Int())
			number := appendInteger(nil, []byte{0xcc, 0xd0}[r.IntN(2)], byte(r.IntN(4)), r.Uint64())
			inputs = append(inputs, damaged, number)
		}
		for _, input := range inputs {
			require.Equal(t, outcomes(general, v, input), outcomes(quick, v, input), "%x", input)
		}
		if quick.trees.calls[Unnamed].argument.simple.decode(command, reflect.New(v.Type()).Interface(), false) {
			shortened++
		}
	}
	require.Greater(t, shortened, 150)
}

package statetext

import (
	"encoding/json"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/typepb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/test/messages/pb"
)

type shelf struct{ Count int }

func ignore[C any](*shelf, oarlock.Entry, C) (int, error) { return 0, nil }

type sampleCall struct {
	command         []byte
	name, arguments string
}

func sampleCalls() (schema []string, calls []sampleCall) {
	type delivery struct {
		At    time.Time
		Cards map[int][]*pb.Line
		Size  float64
	}
	model := oarlock.NewModel(new(shelf), ignore[[]string])
	card, deliver := oarlock.NewCommand(model, "card", ignore[*pb.Card]), oarlock.NewCommand(model, "deliver", ignore[delivery])
	value, field := oarlock.NewCommand(model, "value", ignore[*structpb.Value]), oarlock.NewCommand(model, "field", ignore[*typepb.Field])
	nested := structpb.NewListValue(&structpb.ListValue{Values: []*structpb.Value{structpb.NewStringValue("a")}})
	return model.New().(statemachine.Typed).Schema(), []sampleCall{
		{model.Encode([]string{"a"}), "", `["a"]`},
		{card.Encode(sampleCard()), "card", `{"name": "ada\u009b", "age": -3, "lines": [{}, {"done": true}], "by_name": {"a": {"text": "x"}}, ` +
			`"key": {"hex": "01"}, "ratio": 2.0, "codes": [1, 2], "flags": {"-1": false}}`},
		{
			deliver.Encode(delivery{time.Unix(60, 0), map[int][]*pb.Line{7: {{Text: "x"}}}, math.Inf(1)}), "deliver",
			`{"At": "1970-01-01T00:01:00Z", "Cards": {"7": [{"text": "x"}]}, "Size": "+Inf"}`,
		},
		{value.Encode(nested), "value", `{"list_value": {"values": [{"string_value": "a"}]}}`},
		{field.Encode(&typepb.Field{Kind: typepb.Field_TYPE_BOOL}), "field", `{"kind": "TYPE_BOOL"}`},
	}
}

func TestCallsShowTheirNamesAndArguments(t *testing.T) {
	schema, samples := sampleCalls()
	for _, want := range samples {
		name, arguments, ok := NewCalls(schema).Read(want.command)
		require.True(t, ok, want.arguments)
		require.Equal(t, want, sampleCall{want.command, name, arguments})
	}
	name, arguments, _ := NewCalls([]string{"command add/1 object"}).Read([]byte("\x82\xa6Method\xa3add\xa4Args\x81\xa1N\x01"))
	require.Equal(t, `add {"N": 1}`, name+" "+arguments)
	for _, other := range [][]byte{nil, kv.Put([]byte("k"), []byte("v")), samples[0].command, []byte("\x81\xa6Method\xa3add")} {
		for _, schema := range [][]string{nil, {"command add/1 object"}} {
			_, _, ok := NewCalls(schema).Read(other)
			require.False(t, ok, "%q", other)
		}
	}
}

func TestDamagedCallIsEitherValidJSONOrNoCall(t *testing.T) {
	random := newRandom(testcluster.Seed(t), 0)
	schema, samples := sampleCalls()
	calls, outcomes := NewCalls(schema), map[bool]int{}
	for i := range 20_000 {
		command := mangle(random, samples[i%len(samples)].command)
		_, arguments, ok := calls.Read(command)
		require.Equal(t, ok, json.Valid([]byte(arguments)), "%q: %s", command, arguments)
		outcomes[ok]++
	}
	require.Len(t, outcomes, 2)
}

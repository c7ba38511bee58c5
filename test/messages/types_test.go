package messages

import (
	"encoding/json"
	"image"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/runtime/protoimpl"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/test/messages/pb"
)

type stamp struct{ time.Time }

// encoded has a pair of encoding methods.
type encoded[T any] struct{ Value T }

func (e encoded[T]) MarshalBinary() ([]byte, error)     { return json.Marshal(e.Value) }
func (e *encoded[T]) UnmarshalBinary(data []byte) error { return json.Unmarshal(data, &e.Value) }

// printed has only an encoding method.
type printed struct{ Line *pb.Line }

func (printed) MarshalText() ([]byte, error) { return nil, nil }

// binaryMessage looks like a message to which a plug-in has added encoding methods.
type binaryMessage struct {
	state protoimpl.MessageState //nolint:unused // It marks a generated message.
}

func (*binaryMessage) ProtoReflect() protoreflect.Message { return nil }
func (*binaryMessage) MarshalBinary() ([]byte, error)     { return nil, nil }
func (*binaryMessage) UnmarshalBinary([]byte) error       { return nil }

func asRow[V any]() string   { return panicOf(func() { newStore[V]() }) }
func asCall[C any]() string  { return panicOf(func() { newEcho[C]() }) }
func asState[S any]() string { return panicOf(func() { oarlock.ModelOf(new(S)) }) }

func TestRefusalOfATypeNamesItsFieldAndAWayOut(t *testing.T) {
	type (
		renamed pb.Line
		stamped struct {
			Stamp
			Name string
		}
		four[T any] struct{ A, B, C, D T }
	)
	type crowd = four[four[*descriptorpb.FileDescriptorSet]]
	dropping := func(m protoreflect.ProtoMessage, numbers ...int) string {
		return panicOf(func() { oarlock.ModelOf(new(int)).Dropped(m, numbers...).New() })
	}
	for _, c := range [][2]string{
		{asRow[struct{ *image.Point }](), `embeds \*image.Point.*give the field a name`},
		{asRow[map[struct{ P *int }]int](), `key.P is a pointer in a key.*use a value`},
		{asRow[struct{ Data *any }](), `Data is a interface.*json.RawMessage`},
		{asRow[*struct{ hidden int }](), `hidden is not exported.*export it`},
		{asRow[encoded[[]*int]](), `Value is a pointer inside .*encoded.*remove the methods`},
		{asRow[struct {
			A *int
			B encoded[*int]
		}](), `B.Value is a pointer inside`},
		{asRow[*binaryMessage](), `encoding methods would hide its fields.*generate it without`},
		{asRow[pb.Line](), `must not be copied; use the type \*pb.Line`},
		{asRow[*renamed](), `state is not exported`},
		{asRow[*dynamicpb.Message](), `is not exported`},
		{asRow[stamped](), `embeds messages.Stamp.*give the field a name`},
		{asRow[four[four[four[four[four[*pb.Kinds]]]]]](), `rows of the type messages.four.*more than 10000 paths`},
		{asCall[struct{ *pb.Line }](), `embeds \*pb.Line.*give the field a name`},
		{asCall[map[*pb.Line]int](), `is a pointer in a key`},
		{asCall[[]pb.Line](), `must not be copied`},
		{asCall[printed](), `Line is a pointer inside messages.printed`},
		{asCall[crowd](), `more than 10000 paths`},
		{asState[struct{ Lines map[int]*pb.Line }](), `Lines's value is a pointer inside the state.*use a Table`},
		{asState[struct{ Line pb.Line }](), `Line is a protobuf message.*use a Table`},
		{asState[struct{ At stamp }](), `At embeds time.Time.*give the field a name`},
		{dropping(new(pb.Line), 2), `number 2 of pb.Line is declared as dropped, but the field done has it`},
		{dropping(new(pb.Line), 0), `pass the numbers`},
		{dropping(nil, 1), `pass a pointer to a message`},
	} {
		require.Regexp(t, c[1], c[0])
	}
}

// Stamp is exported, so that a struct can embed it.
type Stamp stamp

func TestEncoderThatIsRegisteredAfterTheModelCannotHideAPointer(t *testing.T) {
	type late struct{ Count *int }
	// If the test is repeated, ModelOf finds the encoder already.
	require.Contains(t, panicOf(func() {
		model := oarlock.ModelOf(new(one[late]))
		msgpack.Register(late{}, func(e *msgpack.Encoder, _ reflect.Value) error { return e.EncodeInt(0) }, nil)
		model.New()
	}), "Count is a pointer inside messages.late")
}

func TestQueryMayHaveTooManyPathsForASchema(t *testing.T) {
	type four[T any] struct{ A, B, C, D T }
	type crowd = four[four[four[*descriptorpb.FileDescriptorSet]]]
	model := oarlock.ModelOf(new(int))
	query := oarlock.NewQuery(model, "echo", func(_ *int, c crowd) (crowd, error) { return c, nil })
	var sent crowd
	sent.D.D.D = &descriptorpb.FileDescriptorSet{File: []*descriptorpb.FileDescriptorProto{{Name: new("a")}}}
	got, err := query.Ask(t.Context(), serve(model.New()), sent)
	require.NoError(t, err)
	require.Equal(t, pb.Describe(sent.D.D.D), pb.Describe(got.D.D.D))
}

func TestStructThatEmbedsATimeIsThatTime(t *testing.T) {
	type event struct {
		At   stamp
		Ends []*stamp
	}
	local := time.Unix(7, 8).In(time.FixedZone("east", 3600))
	sent, want := event{stamp{local}, []*stamp{{local}}}, event{stamp{local.UTC()}, []*stamp{{local.UTC()}}}
	got, err := newEcho[event]().call(sent)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, want, newStore[event]().put(t, sent).get(t, 0))
	require.Equal(t, newStore[time.Time]().put(t, local).save(t), newStore[stamp]().put(t, stamp{local}).save(t))
}

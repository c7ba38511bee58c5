package messages

// These uses of pointers and messages are older than their support in rows. Logs and snapshots have them, so their schema items,
// bytes and hashes must stay.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"math/big"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/runtime/protoimpl"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

type embeddedTime struct{ time.Time }

// asJSON is opaque.
type asJSON[T any] struct{ value T }

func (j asJSON[T]) MarshalBinary() ([]byte, error)     { return json.Marshal(j.value) }
func (j *asJSON[T]) UnmarshalBinary(data []byte) error { return json.Unmarshal(data, &j.value) }

// messageHolder is opaque only because of the fields of its message.
type messageHolder struct{ Message *durationpb.Duration }

func (h messageHolder) MarshalBinary() ([]byte, error) { return proto.Marshal(h.Message) }

func (h *messageHolder) UnmarshalBinary(data []byte) error {
	h.Message = new(durationpb.Duration)
	return proto.Unmarshal(data, h.Message)
}

// messageWithMethods has the form of a generated message to which a plug-in has added methods.
type messageWithMethods struct {
	state protoimpl.MessageState //nolint:unused // It marks a generated message.
	Name  string
}

func (*messageWithMethods) ProtoReflect() protoreflect.Message { return nil }
func (m *messageWithMethods) MarshalText() ([]byte, error)     { return []byte(m.Name), nil }

func (m *messageWithMethods) UnmarshalText(text []byte) error {
	m.Name = string(text)
	return nil
}

// handwrittenMessage has the methods of a message, and only exported fields.
type handwrittenMessage struct{ Name string }

func (*handwrittenMessage) ProtoReflect() protoreflect.Message { return nil }

// publicPointer has encoding methods, a pointer and only exported fields.
type publicPointer struct{ Count *int }

func (p publicPointer) MarshalText() ([]byte, error)     { return json.Marshal(p.Count) }
func (p *publicPointer) UnmarshalText(text []byte) error { return json.Unmarshal(text, &p.Count) }

// lossyPointer has only an encoding method, so a strict model refuses it.
type lossyPointer struct{ Count *int }

func (lossyPointer) MarshalText() ([]byte, error) { return []byte("hidden"), nil }

type registeredPointer struct{ Count *int }

func init() {
	msgpack.Register(registeredPointer{},
		func(e *msgpack.Encoder, v reflect.Value) error { return e.Encode([]any{v.Field(0).Interface()}) },
		func(d *msgpack.Decoder, v reflect.Value) error {
			_, err := d.DecodeArrayLen()
			return errors.Join(err, d.Decode(v.Field(0).Addr().Interface()))
		})
}

type withDroppedFields struct {
	_    *durationpb.Duration `oarlock:"dropped=Timeout"`
	_    *int                 `oarlock:"dropped=Count"`
	Name string
}

type typedMachine interface {
	statemachine.StateMachine
	statemachine.Typed
	statemachine.Hasher
}

// traceOf returns the items with a prefix, and a checksum of the whole schema, the command, its answer, the snapshot and the hash.
func traceOf(t *testing.T, machine oarlock.StateMachine, command []byte, prefix string) string {
	m := machine.(typedMachine)
	active, _ := wire.SplitSchema(m.Schema())
	require.NoError(t, m.SetSchema(statemachine.Schema{Items: active, Level: 2}))
	all := bytes.NewBufferString(fmt.Sprintf("%q %x %x", active, command, m.Apply(oarlock.Entry{Command: command})))
	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	_, err = snapshot.WriteTo(all)
	require.NoError(t, errors.Join(err, snapshot.Close()))
	var items []string
	for _, item := range m.Schema() {
		if rest, ok := strings.CutPrefix(item, prefix); ok {
			items = append(items, strings.TrimSpace(rest))
		}
	}
	return fmt.Sprintf("%s; %08x", strings.Join(items, ", "), crc32.ChecksumIEEE(fmt.Append(all.Bytes(), m.StateHash())))
}

func traceCall[C any](t *testing.T, command C) string {
	model := oarlock.NewModel(new(int), func(_ *int, _ oarlock.Entry, c C) (C, error) { return c, nil })
	return traceOf(t, model.New(), model.Encode(command), "result")
}

// traceStored stores a value in a row and in the state.
func traceStored[K comparable, V any](t *testing.T, key K, value V) string {
	type state struct {
		Rows  oarlock.Table[K, V]
		Plain []V
	}
	model := oarlock.NewModel(new(state), func(s *state, _ oarlock.Entry, _ int) (int, error) {
		s.Rows.Put(key, value)
		s.Plain = append(s.Plain, value)
		return 0, nil
	}).NotAtomic()
	return traceOf(t, model.New(), model.Encode(0), "state.Rows")
}

func TestAcceptedPointersAndMessagesKeepTheirItemsBytesAndHashes(t *testing.T) {
	type (
		Embedded struct{ Name string }
		pointers struct {
			*Embedded
			Twice **int
			List  []*string
			Keys  map[*int]*time.Time
			Big   *big.Int
			Next  *pointers
		}
		hidden struct {
			Count *int
			At    embeddedTime
			Any   any
		}
	)
	at, holder := embeddedTime{time.Unix(3, 4).UTC()}, messageHolder{durationpb.New(time.Minute)}
	opaque := asJSON[hidden]{hidden{new(1), at, "a"}}
	require.Equal(t, []string{
		"struct, .Big text, .Keys map[int]time, .List []string, .Name string, .Next ^result, .Twice int; 88509441",
		"int; ee90dba9",
		"binary; db573eb1",
		"binary; 458499c1",
		"text; 2fa073a8",
		"struct, .Name string; c533aaeb",
		"text; 2bf93d11",
		"text; 0d7cabf6",
		"msgpack-stream; 7760e43d",
		"struct, .Name string; c533aaeb",
		"table[int]binary; 55c15c3a",
		"table[int]binary; 1cd17b2b",
		"table[int][1]text; ef0a65ef",
		"table[int]struct, [].Name string; 04352e30",
		"table[int]struct, [].Name string; 04352e30",
		"table[{Time:time}]int; f1ce92a0",
	}, []string{
		traceCall(t, &pointers{&Embedded{}, new(new(0)), []*string{nil, new("")}, map[*int]*time.Time{new(1): &at.Time}, big.NewInt(5), &pointers{}}),
		traceCall[*int](t, nil),
		traceCall(t, opaque),
		traceCall(t, &holder),
		traceCall(t, &messageWithMethods{Name: "a"}),
		traceCall(t, &handwrittenMessage{"a"}),
		traceCall(t, publicPointer{new(1)}),
		traceCall(t, lossyPointer{new(1)}),
		traceCall(t, registeredPointer{new(1)}),
		traceCall(t, withDroppedFields{Name: "a"}),
		traceStored(t, 1, opaque),
		traceStored(t, 1, holder),
		traceStored(t, 1, [1]messageWithMethods{{Name: "a"}}),
		traceStored(t, 1, handwrittenMessage{"a"}),
		traceStored(t, 1, withDroppedFields{Name: "a"}),
		traceStored(t, at, 1),
	})
}

// A group has these items after a release that uses the new types. The previous program must not guess.
func TestProgramStopsAtAPointerOrMessageThatItLacks(t *testing.T) {
	type state struct {
		Users oarlock.Table[string, struct{ Age int }]
	}
	const table, age = "state.Users table[string]struct", "state.Users[].Age int"
	for want, items := range map[string][]string{
		"field state.Users[].Age has type *int":            {table, "state.Users[].Age *int"},
		"has the field state.Users[].Home,":                {table, age, "state.Users[].Home *message", "state.Users[].Home.1 string"},
		"field state.Users has type table[string]*message": {"state.Users table[string]*message", "state.Users[].1 *bytes oneof=a"},
		"has the field state.Zones,":                       {table, age, "state.Zones table[int]*struct"},
	} {
		machine := oarlock.ModelOf(new(state)).New().(typedMachine)
		items = append([]string{"command struct", "result struct", "state struct"}, items...)
		require.ErrorContains(t, machine.SetSchema(statemachine.Schema{Items: items, Level: 2}), want)
	}
}

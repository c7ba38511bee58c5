package pb

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// Fill sets about a third of the fields of m, often to zero or to an extreme. It nests messages to the given depth.
func Fill(r *rand.Rand, m proto.Message, depth int) {
	message := m.ProtoReflect()
	fields := message.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case r.IntN(3) > 0 || depth == 0:
		case f.IsMap():
			entries := message.Mutable(f).Map()
			for range r.IntN(4) {
				entries.Set(randomValue(r, f.MapKey(), nil, 0).MapKey(), randomValue(r, f.MapValue(), entries.NewValue, depth))
			}
		case f.IsList():
			list := message.Mutable(f).List()
			for range r.IntN(3) {
				list.Append(randomValue(r, f, list.NewElement, depth))
			}
		default:
			message.Set(f, randomValue(r, f, func() protoreflect.Value { return message.NewField(f) }, depth))
		}
	}
}

func randomValue(r *rand.Rand, f protoreflect.FieldDescriptor, empty func() protoreflect.Value, depth int) protoreflect.Value {
	bits := pick(r, 0, 0, 1, 128, 1<<31, 1<<63, math.MaxUint64, r.Uint64())
	float := pick(r, 0, math.Copysign(0, -1), -1.5, math.Inf(1), math.NaN())
	text := pick(r, "", "a", "b\x00", "é")
	switch f.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		v := empty()
		Fill(r, v.Message().Interface(), depth-1)
		return v
	case protoreflect.BoolKind:
		return protoreflect.ValueOf(bits%2 == 1)
	case protoreflect.EnumKind:
		return protoreflect.ValueOf(protoreflect.EnumNumber(bits))
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return protoreflect.ValueOf(int32(bits))
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOf(uint32(bits))
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOf(bits)
	case protoreflect.FloatKind:
		return protoreflect.ValueOf(float32(float))
	case protoreflect.DoubleKind:
		return protoreflect.ValueOf(float)
	case protoreflect.StringKind:
		return protoreflect.ValueOf(text)
	case protoreflect.BytesKind:
		return protoreflect.ValueOf([]byte(pick(r, text, "\xff")))
	}
	return protoreflect.ValueOf(int64(bits))
}

// Describe returns the fields of m by their numbers, without the unknown ones. Unlike proto.Equal, it tells the two zeros of a
// float apart.
func Describe(m proto.Message) string {
	var parts []string
	for f, v := range m.ProtoReflect().Range {
		parts = append(parts, fmt.Sprint(f.Number(), "=", describeValue(v)))
	}
	slices.Sort(parts)
	return fmt.Sprint(parts)
}

func describeValue(value protoreflect.Value) string {
	var parts []string
	switch v := value.Interface().(type) {
	case protoreflect.Message:
		return Describe(v.Interface())
	case protoreflect.List:
		for i := range v.Len() {
			parts = append(parts, describeValue(v.Get(i)))
		}
	case protoreflect.Map:
		for key, element := range v.Range {
			parts = append(parts, describeValue(key.Value())+":"+describeValue(element))
		}
		slices.Sort(parts)
	case string, []byte:
		return fmt.Sprintf("%q", v)
	default:
		return fmt.Sprint(v)
	}
	return fmt.Sprint(parts)
}

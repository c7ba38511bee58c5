package tables

import (
	"fmt"
	"math/big"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/oarlock/oarlock/test/messages/pb"
)

// Optionals has the pointers and the message of a row. It is exported, because a row embeds it.
type Optionals struct {
	Done   **bool
	Extra  *part
	Others map[string]*part
	Slots  [2]*struct{}
	Notes  *[]*string
	Stamp  *stamp
	Amount *big.Int
	Card   *pb.Card
}

type stamp struct{ time.Time }

func randomOptionals(r *rand.Rand, some func() part) Optionals {
	maybe := func() *part { return pick(r, nil, new(some())) }
	card := new(pb.Card)
	pb.Fill(r, card, 2)
	return Optionals{
		Done: pick(r, nil, new(*bool), new(new(false)), new(new(true))), Extra: maybe(),
		Others: pick(r, nil, map[string]*part{"": maybe(), "x": maybe()}),
		Slots:  [2]*struct{}{pick(r, nil, &struct{}{}), pick(r, nil, &struct{}{})},
		Notes:  pick(r, nil, new([]*string), &[]*string{}, &[]*string{nil}, &[]*string{new("")}, &[]*string{new("x"), nil}),
		Stamp:  pick(r, nil, new(stamp), &stamp{time.Unix(5, 6).UTC()}),
		Amount: pick(r, nil, new(big.Int), big.NewInt(-7)), Card: pick(r, nil, new(pb.Card), card, card),
	}
}

// String follows the pointers.
func (r row) String() string { return shown(reflect.ValueOf(r)) }

// shown is like fmt.Sprint, but follows pointers.
func shown(v reflect.Value) string {
	var parts []string
	switch kind := v.Kind(); {
	case kind == reflect.Pointer && v.IsNil():
		return "nil"
	case kind == reflect.Pointer:
		switch target := v.Interface().(type) {
		case proto.Message:
			return pb.Describe(target)
		case *big.Int:
			return target.String()
		}
		return "&" + shown(v.Elem())
	case kind == reflect.Struct && isPlainStruct(v.Type()):
		for _, value := range v.Fields() {
			parts = append(parts, shown(value))
		}
	case kind == reflect.Slice, kind == reflect.Array:
		for i := range v.Len() {
			parts = append(parts, shown(v.Index(i)))
		}
	case kind == reflect.Map:
		for key, value := range v.Seq2() {
			parts = append(parts, fmt.Sprint(key, ":", shown(value)))
		}
		slices.Sort(parts)
	default:
		return fmt.Sprint(v)
	}
	return fmt.Sprint(parts)
}

func isPlainStruct(t reflect.Type) bool { return t.NumField() > 0 && t.Field(0).IsExported() }

// copiedPointer is copied for a pointer.
func copiedPointer(typ reflect.Type, from reflect.Value, path string, kept paths) reflect.Value {
	if from.IsNil() {
		return reflect.Zero(typ)
	}
	to := reflect.New(typ.Elem())
	switch source := from.Interface().(type) {
	case proto.Message:
		copyMessage(to.Interface().(proto.Message).ProtoReflect(), source.ProtoReflect(), path, kept)
	case interface{ UTC() time.Time }:
		*(*time.Time)(to.UnsafePointer()) = source.UTC()
	case *struct{}:
	default:
		to.Elem().Set(copied(typ.Elem(), from.Elem(), path, kept))
	}
	return to
}

// copyMessage converts a message by the numbers of its fields.
func copyMessage(to, from protoreflect.Message, path string, kept paths) {
	for source, v := range from.Range {
		target, inner := to.Descriptor().Fields().ByNumber(source.Number()), fmt.Sprint(path, ".", source.Number())
		switch {
		case target == nil || kept != nil && !kept[inner]:
		case target.IsMap() && target.MapValue().Message() != nil:
			for key, value := range v.Map().Range {
				copyMessage(to.Mutable(target).Map().Mutable(key).Message(), value.Message(), inner+"[]", kept)
			}
		case target.IsList() && target.Message() != nil:
			for i := range v.List().Len() {
				copyMessage(to.Mutable(target).List().AppendMutable().Message(), v.List().Get(i).Message(), inner+"[]", kept)
			}
		case !target.IsMap() && target.Message() != nil:
			copyMessage(to.Mutable(target).Message(), v.Message(), inner, kept)
		default:
			to.Set(target, v)
		}
	}
}

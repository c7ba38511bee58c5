package typed

import (
	"math"
	"reflect"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// A wireType is the last three bits of a tag in protobuf's wire format.
type wireType uint64

const (
	varintWire wireType = iota
	fixed64Wire
	lengthWire
	startGroupWire
	endGroupWire
	fixed32Wire

	wireTypeBits = 3
)

// valueKinds describes each kind of a message's values. It does not take the names from the library, because they are in
// schemas for ever.
var valueKinds = [...]struct {
	name string
	wire wireType
	typ  reflect.Type // what a row stores it like; nil for a message
}{
	protoreflect.BoolKind:     {"bool", varintWire, reflect.TypeFor[bool]()},
	protoreflect.EnumKind:     {"enum", varintWire, reflect.TypeFor[int32]()},
	protoreflect.Int32Kind:    {"int32", varintWire, reflect.TypeFor[int32]()},
	protoreflect.Sint32Kind:   {"sint32", varintWire, reflect.TypeFor[int32]()},
	protoreflect.Sfixed32Kind: {"sfixed32", fixed32Wire, reflect.TypeFor[int32]()},
	protoreflect.Uint32Kind:   {"uint32", varintWire, reflect.TypeFor[uint32]()},
	protoreflect.Fixed32Kind:  {"fixed32", fixed32Wire, reflect.TypeFor[uint32]()},
	protoreflect.Int64Kind:    {"int64", varintWire, reflect.TypeFor[int64]()},
	protoreflect.Sint64Kind:   {"sint64", varintWire, reflect.TypeFor[int64]()},
	protoreflect.Sfixed64Kind: {"sfixed64", fixed64Wire, reflect.TypeFor[int64]()},
	protoreflect.Uint64Kind:   {"uint64", varintWire, reflect.TypeFor[uint64]()},
	protoreflect.Fixed64Kind:  {"fixed64", fixed64Wire, reflect.TypeFor[uint64]()},
	protoreflect.FloatKind:    {"float", fixed32Wire, reflect.TypeFor[float32]()},
	protoreflect.DoubleKind:   {"double", fixed64Wire, reflect.TypeFor[float64]()},
	protoreflect.StringKind:   {"string", lengthWire, reflect.TypeFor[string]()},
	protoreflect.BytesKind:    {"bytes", lengthWire, reflect.TypeFor[[]byte]()},
	protoreflect.MessageKind:  {messageDescription, lengthWire, nil},
	protoreflect.GroupKind:    {"group", startGroupWire, nil},
}

// kindNamed returns the kind with a name in the schema. It treats the kinds of a later release as bytes.
func kindNamed(name string) protoreflect.Kind {
	for kind, k := range valueKinds {
		if k.name == name {
			return protoreflect.Kind(kind)
		}
	}
	return protoreflect.BytesKind
}

// isNumeric reports whether a kind is a number, a bool or an enum. Only those have bits, and can be packed.
func isNumeric(kind protoreflect.Kind) bool {
	wire := valueKinds[kind].wire
	return wire != lengthWire && wire != startGroupWire
}

// bitsOf returns the bits of a numeric value. A signed integer has 64 of them.
func bitsOf(kind protoreflect.Kind, v protoreflect.Value) uint64 {
	switch kind {
	case protoreflect.BoolKind:
		if v.Bool() {
			return 1
		}
		return 0
	case protoreflect.EnumKind:
		return uint64(v.Enum())
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind, protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return v.Uint()
	case protoreflect.FloatKind:
		return uint64(math.Float32bits(float32(v.Float())))
	case protoreflect.DoubleKind:
		return math.Float64bits(v.Float())
	}
	return uint64(v.Int())
}

// numericValue is the inverse of bitsOf. It ignores the bits that the kind does not have.
func numericValue(kind protoreflect.Kind, bits uint64) protoreflect.Value {
	switch kind {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(bits != 0)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(bits))
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return protoreflect.ValueOfInt32(int32(bits))
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOfUint32(uint32(bits))
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(bits)
	case protoreflect.FloatKind:
		return protoreflect.ValueOfFloat32(math.Float32frombits(uint32(bits)))
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(math.Float64frombits(bits))
	}
	return protoreflect.ValueOfInt64(int64(bits))
}

// textValue returns a copy of data as a string or as bytes.
func textValue(kind protoreflect.Kind, data []byte) protoreflect.Value {
	if kind == protoreflect.StringKind {
		return protoreflect.ValueOfString(string(data))
	}
	return protoreflect.ValueOfBytes(append([]byte{}, data...)) // In a field with presence, nil means that it is not set.
}

func zeroScalar(kind protoreflect.Kind) protoreflect.Value {
	if isNumeric(kind) {
		return numericValue(kind, 0)
	}
	return textValue(kind, nil)
}

// isZeroScalar returns false for a negative zero, like isZero.
func isZeroScalar(kind protoreflect.Kind, v protoreflect.Value) bool {
	switch kind {
	case protoreflect.StringKind:
		return v.String() == ""
	case protoreflect.BytesKind:
		return len(v.Bytes()) == 0
	}
	return bitsOf(kind, v) == 0
}

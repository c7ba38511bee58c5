package typed

import (
	"bytes"
	"encoding"
	"fmt"
	"reflect"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// A method says how a type encodes or decodes itself. Its value is the type's description in the schema.
type method string

const (
	noMethod     method = ""
	streamMethod method = "msgpack-stream" // EncodeMsgpack and DecodeMsgpack, or functions registered with msgpack
	valueMethod  method = "msgpack-value"  // MarshalMsgpack and UnmarshalMsgpack
	binaryMethod method = "binary"
	textMethod   method = "text"
)

// methodOrder lists the methods in the order in which the msgpack library looks for them.
var methodOrder = []struct {
	method           method
	encoder, decoder reflect.Type
}{
	{streamMethod, reflect.TypeFor[msgpack.CustomEncoder](), reflect.TypeFor[msgpack.CustomDecoder]()},
	{valueMethod, reflect.TypeFor[msgpack.Marshaler](), reflect.TypeFor[msgpack.Unmarshaler]()},
	{binaryMethod, reflect.TypeFor[encoding.BinaryMarshaler](), reflect.TypeFor[encoding.BinaryUnmarshaler]()},
	{textMethod, reflect.TypeFor[encoding.TextMarshaler](), reflect.TypeFor[encoding.TextUnmarshaler]()},
}

// methods describes the encoding methods of a type.
type methods struct {
	encoder, decoder method
	// paired is true if the two methods were written for each other and for this type. Otherwise they lose data: one
	// of them is missing, or they come from an embedded field and ignore the other fields.
	paired bool
}

func (m methods) any() bool { return m.encoder != noMethod || m.decoder != noMethod }

func methodsOf(t reflect.Type) methods {
	if t.Kind() == reflect.Pointer {
		return methods{}
	}
	m := methodSetOf(t)
	if !m.any() && isRegistered(t) {
		return methods{streamMethod, streamMethod, true}
	}
	m.paired = m.paired && (!embedsMethods(t) || isOpaque(t))
	return m
}

// methodSetOf is like methodsOf, but ignores registrations, and counts promoted methods as the type's own. It does not
// call the library, so it may run before the program has registered its encoders.
func methodSetOf(t reflect.Type) (m methods) {
	decodesInPlace := false
	for _, receiver := range []reflect.Type{t, reflect.PointerTo(t)} {
		for _, o := range methodOrder {
			if m.encoder == noMethod && receiver.Implements(o.encoder) {
				m.encoder = o.method
			}
			if m.decoder == noMethod && receiver.Implements(o.decoder) {
				m.decoder, decodesInPlace = o.method, receiver != t
			}
		}
	}
	isMsgpack := func(m method) bool { return m == streamMethod || m == valueMethod }
	m.paired = decodesInPlace && (m.encoder == m.decoder || isMsgpack(m.encoder) && isMsgpack(m.decoder))
	return m
}

func embedsMethods(t reflect.Type) bool {
	if t.Kind() != reflect.Struct {
		return false
	}
	for f := range t.Fields() {
		if f.Anonymous && methodsOf(f.Type).any() {
			return true
		}
	}
	return false
}

// isOpaque reports whether only the methods of t can store it, as with big.Int: t is a struct that has a pair of
// methods of its own, and unexported fields at some depth. The codec never looks at the fields of such a struct.
func isOpaque(t reflect.Type) bool {
	if t.Kind() != reflect.Struct || !methodSetOf(t).paired {
		return false
	}
	for f := range t.Fields() {
		if f.Anonymous && methodSetOf(f.Type).any() {
			return false // The methods may be promoted.
		}
	}
	return containsType(t, hasUnexportedField, map[reflect.Type]bool{})
}

func hasUnexportedField(t reflect.Type) bool {
	if t.Kind() == reflect.Struct {
		for f := range t.Fields() {
			if !f.IsExported() && droppedNames(f) == nil {
				return true
			}
		}
	}
	return false
}

// containsType reports whether t or a type inside it matches. It skips the types that the codec handles itself.
func containsType(t reflect.Type, matches func(reflect.Type) bool, seen map[reflect.Type]bool) bool {
	if seen[t] || t == timeType || t == topicsType || isTimers(t) {
		return false
	}
	if seen[t] = true; matches(t) {
		return true
	}
	switch t.Kind() {
	case reflect.Map:
		return containsType(t.Key(), matches, seen) || containsType(t.Elem(), matches, seen)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return containsType(t.Elem(), matches, seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if droppedNames(f) == nil && containsType(f.Type, matches, seen) {
				return true
			}
		}
	}
	return false
}

// encodeByMethod returns what the encoding method of v writes. v is addressable.
func encodeByMethod(v reflect.Value) ([]byte, error) {
	var e encoder
	err := e.callLibrary(v)
	return e.out, err
}

// roundTrip passes v, which is addressable, through its encoding and decoding methods.
func roundTrip(v reflect.Value) (encoded []byte, decoded reflect.Value, err error) {
	if encoded, err = encodeByMethod(v); err != nil {
		return nil, decoded, err
	}
	decoded = reflect.New(v.Type()).Elem()
	d := decoder{reader: reader{data: encoded}, snapshot: true}
	return encoded, decoded, d.callLibrary(&node{typ: v.Type()}, decoded)
}

// checkPromoted returns an error if the methods of an embedded field would encode v without one of its other fields.
// Reflection cannot tell a promoted method from one that overrides it, so checkPromoted compares what they write.
func checkPromoted(n *node, v reflect.Value) error {
	for _, embedded := range n.direct {
		if embedded.node.encoder == noMethod || !n.typ.Field(embedded.index[0]).Anonymous {
			continue
		}
		whole, received, err := roundTrip(v)
		if err != nil {
			return nil //nolint:nilerr // The encoder or the leader meets the same error, and reports it.
		}
		if !methodWrites(embedded.of(v), whole) {
			continue
		}
		for _, f := range n.direct {
			if f != embedded && !isZero(f.of(v)) && isZero(f.of(received)) {
				return fmt.Errorf("%s embeds %s, whose methods would encode the struct without its field %s; "+
					"give the embedded field a name, or give the struct its own methods", n.typ, embedded.typ, f.name)
			}
		}
		return checkPromoted(embedded.node, embedded.of(v))
	}
	return nil
}

// methodWrites reports whether the encoding method of v writes the given bytes.
func methodWrites(v reflect.Value, want []byte) bool {
	writes := func(v reflect.Value) bool {
		got, err := encodeByMethod(v)
		return err == nil && bytes.Equal(got, want)
	}
	// Also try an empty value in place of nil, for which the library does not call the method.
	return writes(v) || v.IsZero() && writes(emptyValue(v.Type()))
}

// emptyValue returns an addressable zero value, except that a map or slice is not nil.
func emptyValue(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	switch t.Kind() {
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(t, 0, 0))
	}
	return v
}

// isRegistered reports whether the program has registered an encoder for t with the msgpack library. The library does not list
// its registrations, so isRegistered encodes an empty value and checks whether the first byte differs from the default encoding.
func isRegistered(t reflect.Type) bool {
	if t.PkgPath() == "" {
		return false
	}
	v := emptyValue(t)
	theirs, err := encodeByMethod(v)
	if err != nil || len(theirs) == 0 {
		return false // The encoding method of one of t's fields rejected the zero value.
	}
	switch code := theirs[0]; {
	case t.Kind() == reflect.Struct || t.Kind() == reflect.Map:
		return !msgpcode.IsFixedMap(code) && code != msgpcode.Map16
	case isBytes(t):
		return !msgpcode.IsBin(code)
	case t.Kind() == reflect.Slice || t.Kind() == reflect.Array:
		return !msgpcode.IsFixedArray(code) && code != msgpcode.Array16 && code != msgpcode.Array32
	default:
		return code != appendScalar(nil, v)[0]
	}
}

package typed

import (
	"encoding"
	"reflect"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// A method says how a type encodes or decodes itself. Its value is the type's description in the schema.
type method string

const (
	noMethod     method = ""
	streamMethod method = "msgpack-stream" // EncodeMsgpack and DecodeMsgpack, or functions registered with the library
	valueMethod  method = "msgpack-value"  // MarshalMsgpack and UnmarshalMsgpack
	binaryMethod method = "binary"
	textMethod   method = "text"
)

// methodOrder lists the methods in the order in which the library looks for them.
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

func methodsOf(t reflect.Type) (m methods) {
	if t.Kind() == reflect.Pointer {
		return m
	}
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
	if !m.any() {
		if isRegistered(t) {
			return methods{streamMethod, streamMethod, true}
		}
		return m
	}
	isMsgpack := func(m method) bool { return m == streamMethod || m == valueMethod }
	m.paired = decodesInPlace && (m.encoder == m.decoder || isMsgpack(m.encoder) && isMsgpack(m.decoder)) && !embedsMethods(t)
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

// isRegistered reports whether the program has registered an encoder for t with the library. The library does not
// list its registrations, so isRegistered looks at the first byte that it writes for an empty value.
func isRegistered(t reflect.Type) bool {
	if t.PkgPath() == "" {
		return false
	}
	v := reflect.New(t).Elem()
	switch t.Kind() {
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(t, 0, 0))
	}
	var theirs encoder
	if err := theirs.callLibrary(v); err != nil || len(theirs.out) == 0 {
		return false // A method of one of the fields does not accept a zero value.
	}
	switch code := theirs.out[0]; {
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

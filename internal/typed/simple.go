package typed

import (
	"bytes"
	"encoding/binary"
	"math"
	"reflect"
	"unsafe"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// A simpleType encodes and decodes the usual argument or result without reflection: a scalar, or a struct of scalars.
// It writes the same bytes as an encoder. It reads only input that every decoder accepts, and leaves the rest to one.
type simpleType struct {
	pointer  reflect.Type // a pointer to the type
	isStruct bool
	fields   []simpleField // the active fields; for a scalar, one field without a key
}

type simpleField struct {
	key          string       // the encoded name
	kind         reflect.Kind // Slice means a slice of bytes
	offset, size uintptr
}

// simplify sets r.simple for the fields that are active now.
func (r *tree) simplify() {
	r.simple = nil
	n := r.root
	if r.role == resultRoot && (n.dropped != nil || n.replaced != "") { // See beginAnswerFields.
		return
	}
	s := &simpleType{pointer: reflect.PointerTo(n.typ), isStruct: n.kind == reflect.Struct}
	if r.role == stateRoot || r.hasMethods || len(n.stored) >= mapCodes.fixedLimit || !s.isStruct && !s.add(n, nil, 0) {
		return
	}
	for _, f := range n.stored {
		if len(f.index) > 1 || !s.add(f.node, appendString(nil, f.name), n.typ.Field(f.index[0]).Offset) {
			return
		}
	}
	r.simple = s
}

// add adds a field, and reports whether its type is supported.
func (s *simpleType) add(n *node, key []byte, offset uintptr) bool {
	s.fields = append(s.fields, simpleField{string(key), n.kind, offset, n.typ.Size()})
	return n.isSimple()
}

func (n *node) isSimple() bool {
	return n.kind >= reflect.Bool && n.kind <= reflect.Uint64 || n.kind == reflect.Float64 || n.kind == reflect.String ||
		n.kind == reflect.Slice && n.bytes
}

// describes reports whether value is a pointer to the type. s may be nil.
func (s *simpleType) describes(value any) bool { return s != nil && reflect.TypeOf(value) == s.pointer }

// append appends a value that s describes.
func (s *simpleType) append(out []byte, value any, omitsZero bool) []byte {
	base, header := reflect.ValueOf(value).UnsafePointer(), len(out)
	if !s.isStruct {
		return s.fields[0].append(out, base)
	}
	out = append(out, msgpcode.FixedMapLow)
	for i := range s.fields {
		f := &s.fields[i]
		if p := unsafe.Add(base, f.offset); !omitsZero || !f.isZero(p) {
			out = f.append(append(out, f.key...), p)
			out[header]++
		}
	}
	return out
}

// decode decodes data into a zero value. If it returns false, the value is still zero. For discards, see decoder.
func (s *simpleType) decode(data []byte, into any, discards bool) bool {
	if !s.describes(into) {
		return false
	}
	r, base, left := reader{data: data}, reflect.ValueOf(into).UnsafePointer(), 1
	if s.isStruct {
		if len(data) == 0 || !msgpcode.IsFixedMap(data[0]) {
			return false
		}
		r.at, left = 1, int(data[0]&msgpcode.FixedMapMask)
	}
	for i := 0; i < len(s.fields) && left > 0; i++ {
		f := &s.fields[i]
		if end := r.at + len(f.key); end <= len(data) && string(data[r.at:end]) == f.key {
			r.at = end
			if !f.read(&r, unsafe.Add(base, f.offset), discards) {
				break
			}
			left--
		}
	}
	if left > 0 || r.remaining() > 0 {
		reflect.ValueOf(into).Elem().SetZero()
		return false
	}
	return true
}

func (f *simpleField) isZero(p unsafe.Pointer) bool {
	switch f.kind {
	case reflect.String:
		return *(*string)(p) == ""
	case reflect.Slice:
		return *(*[]byte)(p) == nil
	}
	return f.load(p) == 0
}

func (f *simpleField) append(out []byte, p unsafe.Pointer) []byte {
	switch f.kind {
	case reflect.String:
		return appendString(out, *(*string)(p))
	case reflect.Slice:
		if b := *(*[]byte)(p); b != nil {
			return append(appendLength(out, len(b), binCodes), b...)
		}
		return append(out, msgpcode.Nil)
	case reflect.Bool:
		return append(out, msgpcode.False+byte(f.load(p)))
	case reflect.Float64:
		return binary.BigEndian.AppendUint64(append(out, msgpcode.Double), f.load(p))
	case reflect.Int:
		return appendShortestInt(out, int64(*(*int)(p)))
	case reflect.Uint:
		return appendShortestUint(out, f.load(p))
	case reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return appendInteger(out, msgpcode.Int8, byte(f.kind-reflect.Int8), f.load(p))
	}
	return appendInteger(out, msgpcode.Uint8, byte(f.kind-reflect.Uint8), f.load(p))
}

// read decodes the field's value, and reports whether it has the field's type and is in range.
func (f *simpleField) read(r *reader, p unsafe.Pointer, discards bool) bool {
	if f.kind == reflect.String || f.kind == reflect.Slice {
		b, err := r.bytes()
		switch {
		case discards:
		case f.kind == reflect.String:
			*(*string)(p) = r.stringOf(b)
		default:
			*(*[]byte)(p) = bytes.Clone(b)
		}
		return err == nil
	}
	code, err := r.code()
	switch {
	case err != nil:
		return false
	case f.kind == reflect.Bool:
		*(*bool)(p) = code == msgpcode.True
		return code == msgpcode.True || code == msgpcode.False
	case f.kind == reflect.Float64:
		bits, err := r.bigEndian(8)
		*(*float64)(p) = math.Float64frombits(bits)
		return err == nil && code == msgpcode.Double
	}
	bits, negative, err := r.integer(code, "")
	f.store(p, bits)
	unused := 64 - 8*f.size
	if f.kind >= reflect.Uint {
		return err == nil && !negative && bits<<unused>>unused == bits
	}
	return err == nil && negative == (int64(bits) < 0) && int64(bits)<<unused>>unused == int64(bits)
}

// load returns the bits of a number or a bool.
func (f *simpleField) load(p unsafe.Pointer) uint64 {
	switch f.size {
	case 1:
		return uint64(*(*uint8)(p))
	case 2:
		return uint64(*(*uint16)(p))
	case 4:
		return uint64(*(*uint32)(p))
	}
	return *(*uint64)(p)
}

func (f *simpleField) store(p unsafe.Pointer, bits uint64) {
	switch f.size {
	case 1:
		*(*uint8)(p) = uint8(bits)
	case 2:
		*(*uint16)(p) = uint16(bits)
	case 4:
		*(*uint32)(p) = uint32(bits)
	default:
		*(*uint64)(p) = bits
	}
}

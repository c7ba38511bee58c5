package typed

import (
	"unicode/utf8"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// Shapes is a set of the shapes of commands (design/python.md#generated-code). Two MessagePack maps have the same shape
// if their bytes differ only in scalar values of inner maps, and those have the same types. A command has no shape if it
// contains an array, an extension or a string that is not valid UTF-8.
//
// The zero value is an empty set. It is not safe for concurrent use.
type Shapes struct {
	known  map[string]struct{}
	buffer []byte
}

// These limits bound the memory of a set. The second one also bounds the depth of a shape.
const (
	shapesMax     = 256
	shapeBytesMax = 1 << 10
)

// A shape has one of these bytes in place of a value. None of them begins a map.
const (
	noScalar byte = iota
	nilScalar
	boolScalar
	intScalar
	floatScalar
	stringScalar
	bytesScalar
)

// Add adds the shape of a command, if it has one. A full set is emptied first.
func (s *Shapes) Add(command []byte) {
	if !s.readShape(command) {
		return
	}
	if s.known == nil || len(s.known) == shapesMax {
		s.known = make(map[string]struct{})
	}
	s.known[string(s.buffer)] = struct{}{}
}

// Has reports whether the set has the shape of a command.
func (s *Shapes) Has(command []byte) bool {
	if len(s.known) == 0 || !s.readShape(command) {
		return false
	}
	_, has := s.known[string(s.buffer)]
	return has
}

// Clear empties the set.
func (s *Shapes) Clear() { s.known = nil }

// readShape writes the shape of a command into the buffer, and reports whether the command has one.
func (s *Shapes) readShape(command []byte) bool {
	s.buffer = s.buffer[:0]
	r := reader{data: command}
	return r.isAtMap() && s.appendMap(&r, false) && r.remaining() == 0
}

func (s *Shapes) appendMap(r *reader, isInner bool) bool {
	start := r.at
	tokens, err := r.skipToken()
	ok := err == nil && s.appendBytes(r.data[start:r.at])
	for i := int64(0); ok && i < tokens; i++ {
		isValue := i%2 == 1
		if isValue && r.isAtMap() {
			ok = s.appendMap(r, true)
			continue
		}
		start = r.at
		switch scalar := r.skipScalar(); {
		case scalar == noScalar:
			return false
		case isValue && isInner:
			ok = s.appendBytes([]byte{scalar})
		default:
			ok = s.appendBytes(r.data[start:r.at])
		}
	}
	return ok
}

func (s *Shapes) appendBytes(b []byte) (fits bool) {
	if len(s.buffer)+len(b) > shapeBytesMax {
		return false
	}
	s.buffer = append(s.buffer, b...)
	return true
}

func (r *reader) isAtMap() bool { return r.remaining() > 0 && isMap(r.data[r.at]) }

// skipScalar skips a token, and returns its type, or noScalar unless it is a valid scalar.
func (r *reader) skipScalar() byte {
	if r.remaining() == 0 {
		return noScalar
	}
	code := r.data[r.at]
	if msgpcode.IsString(code) {
		if text, err := r.bytes(); err != nil || !utf8.Valid(text) {
			return noScalar
		}
		return stringScalar
	}
	switch _, err := r.skipToken(); {
	case err != nil:
	case code == msgpcode.Nil:
		return nilScalar
	case code == msgpcode.False, code == msgpcode.True:
		return boolScalar
	case msgpcode.IsFixedNum(code), code >= msgpcode.Uint8 && code <= msgpcode.Int64:
		return intScalar
	case code == msgpcode.Float, code == msgpcode.Double:
		return floatScalar
	case msgpcode.IsBin(code):
		return bytesScalar
	}
	return noScalar
}

package typed

import (
	"bytes"
	"unicode/utf8"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// Shapes is a set of the shapes of commands (design/python.md#generated-code). Two MessagePack maps have the same shape
// if their bytes differ only in scalar values of inner maps, and those have the same types. Arrays in inner maps may also
// differ in length, unless one is empty. A command has no shape if it contains any other array, an array with items of
// different shapes, an extension or a string that is not valid UTF-8.
//
// The zero value is an empty set. It is not safe for concurrent use.
type Shapes struct {
	known    map[string]struct{}
	buffer   []byte
	hasArray bool // the shape in the buffer contains an array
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
	emptyArray
	filledArray // the shape of the items follows
)

// Add adds the shape of a command, if it has one. It adds a shape with an array only if arrays is true. A full set is
// emptied first.
func (s *Shapes) Add(command []byte, arrays bool) {
	if !s.readShape(command) || s.hasArray && !arrays {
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
	s.buffer, s.hasArray = s.buffer[:0], false
	r := reader{data: command}
	return r.isAtMap() && s.appendMap(&r, false) && r.remaining() == 0
}

func (s *Shapes) appendMap(r *reader, isInner bool) bool {
	start := r.at
	tokens, err := r.skipToken()
	ok := err == nil && s.appendBytes(r.data[start:r.at])
	for i := int64(0); ok && i < tokens; i++ {
		if isValue := i%2 == 1; isValue && (isInner || r.isAtMap()) {
			ok = s.appendValue(r)
			continue
		}
		start = r.at
		ok = r.skipScalar() != noScalar && s.appendBytes(r.data[start:r.at])
	}
	return ok
}

func (s *Shapes) appendValue(r *reader) bool {
	switch {
	case r.isAtMap():
		return s.appendMap(r, true)
	case r.remaining() > 0 && isArray(r.data[r.at]):
		return s.appendArray(r)
	}
	scalar := r.skipScalar()
	return scalar != noScalar && s.appendBytes([]byte{scalar})
}

func (s *Shapes) appendArray(r *reader) bool {
	s.hasArray = true
	count, err := r.skipToken()
	if err != nil {
		return false
	}
	if count == 0 {
		return s.appendBytes([]byte{emptyArray})
	}
	start := len(s.buffer) + 1
	ok := s.appendBytes([]byte{filledArray}) && s.appendValue(r)
	end := len(s.buffer)
	for i := int64(1); ok && i < count; i++ {
		ok = s.appendValue(r) && bytes.Equal(s.buffer[start:end], s.buffer[end:])
		s.buffer = s.buffer[:end]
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

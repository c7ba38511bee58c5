package typed

import (
	"encoding/binary"
	"reflect"
	"unicode/utf8"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// In a row, a message has the bytes of a struct, so the hash needs no code for it.

// storedMessage is numberedFields for a message. That has no methods inside, so only the limits of rowNesting can fail it.
func (e *encoder) storedMessage(n *node, m protoreflect.Message) error {
	header, count := len(e.out), 0
	e.out = appendLength(e.out, len(n.stored), mapCodes)
	for _, f := range n.stored {
		v, ok := f.proto.valueIn(m)
		if !ok {
			continue
		}
		if f.node.nests && !e.nesting.enter(f.node, f.proto.lengthOf(v)) {
			return errTooDeep
		}
		e.out = appendShortestUint(e.out, f.column.number)
		if err := e.storedField(n, f.proto, v); err != nil {
			return err
		}
		if f.node.nests {
			e.nesting.leave()
		}
		count++
	}
	e.setFieldCount(n, header, count)
	e.noteUnknownFields(n, m)
	return nil
}

// lengthOf returns the number of values in a field that is set.
func (p *protoField) lengthOf(v protoreflect.Value) int {
	switch p.shape {
	case listShape:
		return v.List().Len()
	case mapShape:
		return v.Map().Len()
	default:
		return 1
	}
}

func (e *encoder) storedField(n *node, p *protoField, v protoreflect.Value) error {
	switch p.shape {
	case listShape:
		return e.storedList(n, p, v.List())
	case mapShape:
		return e.storedMap(n, p, entriesOf(v.Map()))
	case optionalShape:
		e.out = append(e.out, optionalCode)
	}
	return e.storedValue(n, p, v)
}

func (e *encoder) storedList(n *node, p *protoField, list protoreflect.List) error {
	e.out = appendLength(e.out, list.Len(), arrayCodes)
	for i := range list.Len() {
		if err := e.storedValue(n, p, list.Get(i)); err != nil {
			return err
		}
	}
	return nil
}

func (e *encoder) storedMap(n *node, p *protoField, entries []protoEntry) error {
	starts := make([]int, len(entries))
	e.out = appendLength(e.out, len(entries), mapCodes)
	for i, entry := range entries {
		starts[i] = len(e.out)
		e.storedScalar(n, p.number, p.keyKind, entry.key)
		if err := e.storedValue(n, p, entry.value); err != nil {
			return err
		}
	}
	if len(starts) > 1 {
		e.sortEntries(starts)
	}
	return nil
}

type protoEntry struct{ key, value protoreflect.Value }

// entriesOf returns the entries of a map in any order.
func entriesOf(m protoreflect.Map) []protoEntry {
	entries := make([]protoEntry, 0, m.Len())
	for key, value := range m.Range {
		entries = append(entries, protoEntry{key.Value(), value})
	}
	return entries
}

func (e *encoder) storedValue(n *node, p *protoField, v protoreflect.Value) error {
	if p.message != nil {
		return e.storedMessage(p.message, v.Message())
	}
	e.storedScalar(n, p.number, p.kind, v)
	return nil
}

// storedScalar appends a value or a key of a field of the message n.
func (e *encoder) storedScalar(n *node, number protoreflect.FieldNumber, kind protoreflect.Kind, v protoreflect.Value) {
	if kind == protoreflect.StringKind && !utf8.ValidString(v.String()) {
		e.noteInvalidText(n, number, v.String())
	}
	e.out = appendStoredScalar(e.out, kind, v)
}

// appendStoredScalar writes what appendScalar writes for the Go type of the kind.
func appendStoredScalar(out []byte, kind protoreflect.Kind, v protoreflect.Value) []byte {
	const width32, width64 = 2, 3
	switch kind {
	case protoreflect.StringKind:
		return appendString(out, v.String())
	case protoreflect.BytesKind:
		return append(appendLength(out, len(v.Bytes()), binCodes), v.Bytes()...)
	case protoreflect.BoolKind:
		return append(out, msgpcode.False+byte(bitsOf(kind, v)))
	case protoreflect.FloatKind:
		return binary.BigEndian.AppendUint32(append(out, msgpcode.Float), uint32(bitsOf(kind, v)))
	case protoreflect.DoubleKind:
		return binary.BigEndian.AppendUint64(append(out, msgpcode.Double), bitsOf(kind, v))
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return appendInteger(out, msgpcode.Uint8, width32, bitsOf(kind, v))
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return appendInteger(out, msgpcode.Uint8, width64, bitsOf(kind, v))
	case protoreflect.Int64Kind, protoreflect.Sint64Kind, protoreflect.Sfixed64Kind:
		return appendInteger(out, msgpcode.Int8, width64, bitsOf(kind, v))
	}
	return appendInteger(out, msgpcode.Int8, width32, bitsOf(kind, v))
}

// storedField decodes a field that has no shortcut.
func (d *decoder) storedField(p *protoField, m protoreflect.Message) error {
	switch p.shape {
	case listShape:
		return d.storedList(p, m.Mutable(p.descriptor).List())
	case mapShape:
		return d.storedMap(p, m.Mutable(p.descriptor).Map())
	case optionalShape:
		if err := d.optionalHeader(); err != nil {
			return err
		}
	}
	if p.message != nil {
		return d.storedMessage(p.message, structOf(m.Mutable(p.descriptor)))
	}
	v, err := d.storedScalar(p.kind)
	m.Set(p.descriptor, v)
	return err
}

func (d *decoder) storedList(p *protoField, list protoreflect.List) error {
	code, err := d.code()
	if err != nil {
		return err
	}
	length, err := d.arrayLength(code)
	for ; length > 0 && err == nil; length-- {
		if p.message != nil {
			err = d.storedMessage(p.message, structOf(list.AppendMutable()))
			continue
		}
		var v protoreflect.Value
		v, err = d.storedScalar(p.kind)
		list.Append(v)
	}
	return err
}

func (d *decoder) storedMap(p *protoField, entries protoreflect.Map) error {
	length, err := d.mapHeader()
	for ; length > 0 && err == nil; length-- {
		var key, v protoreflect.Value
		switch key, err = d.storedScalar(p.keyKind); {
		case err != nil:
		case p.message != nil:
			err = d.storedMessage(p.message, structOf(entries.Mutable(key.MapKey())))
		default:
			v, err = d.storedScalar(p.kind)
			entries.Set(key.MapKey(), v)
		}
	}
	return err
}

// storedScalar returns a value of the kind even after an error.
func (d *decoder) storedScalar(kind protoreflect.Kind) (protoreflect.Value, error) {
	if !isNumeric(kind) {
		data, err := d.bytes()
		return textValue(kind, data), err
	}
	var bits uint64
	code, err := d.code()
	switch {
	case err != nil:
	case kind == protoreflect.BoolKind && (code == msgpcode.False || code == msgpcode.True):
		bits = uint64(code - msgpcode.False)
	case kind == protoreflect.FloatKind && code == msgpcode.Float:
		bits, err = d.bigEndian(4)
	case kind == protoreflect.DoubleKind && code == msgpcode.Double:
		bits, err = d.bigEndian(8)
	case kind == protoreflect.BoolKind, kind == protoreflect.FloatKind, kind == protoreflect.DoubleKind:
		err = invalidCodeError(code, valueKinds[kind].name)
	default:
		bits, _, err = d.integer(code, valueKinds[kind].name)
	}
	return numericValue(kind, bits), err
}

// message is structure for a message.
func (w *inactiveWalk) message(n *node, m protoreflect.Message) bool {
	for _, f := range n.listed {
		if f.active && !f.node.reachesInactive {
			continue
		}
		continues := true
		if v, ok := f.proto.valueIn(m); ok && f.active {
			continues = w.messagesIn(f.proto, v)
		} else if ok {
			continues = w.found(n, f, reflect.Value{})
		}
		if !continues {
			return false
		}
	}
	return true
}

// messagesIn walks the messages in the value of a field.
func (w *inactiveWalk) messagesIn(p *protoField, v protoreflect.Value) (continues bool) {
	continues = true
	switch p.shape {
	case listShape:
		for i := 0; i < v.List().Len() && continues; i++ {
			continues = w.message(p.message, v.List().Get(i).Message())
		}
	case mapShape:
		v.Map().Range(func(_ protoreflect.MapKey, value protoreflect.Value) bool {
			continues = w.message(p.message, value.Message())
			return continues
		})
	default:
		continues = w.message(p.message, v.Message())
	}
	return continues
}

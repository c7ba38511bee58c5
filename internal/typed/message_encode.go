package typed

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"unicode/utf8"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// messageDepthMax limits the levels of messages, groups and map entries in the wire bytes of one message.
const messageDepthMax = 10_000

// The numbers of the two fields of a map's entry.
const (
	keyNumber   = 1
	valueNumber = 2
)

var (
	errMessageTooDeep = errors.New("messages are nested too deeply")
	errNotUTF8        = errors.New("a string is not valid UTF-8; use a field of bytes")
)

// message appends the addressable struct v.
func (e *encoder) message(n *node, v reflect.Value) error {
	if e.format == rowFormat {
		return e.storedMessage(n, messageIn(v))
	}
	w := wireEncoder{isArgument: e.format == commandFormat, allowsInvalidText: e.allowsInvalidText}
	err := w.message(n, messageIn(v))
	e.out = append(appendLength(e.out, w.size, binCodes), w.output()...)
	return err
}

// A wireEncoder writes the wire bytes of a message. Results are replicated, and the library does not promise equal bytes.
//
// It writes from the end to the beginning, because a length precedes its value. Moving each value instead would take
// quadratic time for deep messages.
type wireEncoder struct {
	isArgument        bool
	allowsInvalidText bool
	space             []byte // the output is its end
	size              int
	depth             int
	ancestors         map[protoreflect.ProtoMessage]bool // as in encoder
}

func (w *wireEncoder) output() []byte { return w.space[len(w.space)-w.size:] }

// reserve adds bytes before the output, and returns them.
func (w *wireEncoder) reserve(count int) []byte {
	const spaceBytesMin = 128
	if w.size+count > len(w.space) {
		larger := make([]byte, max(2*len(w.space)+count, spaceBytesMin))
		copy(larger[len(larger)-w.size:], w.output())
		w.space = larger
	}
	w.size += count
	return w.output()[:count]
}

func (w *wireEncoder) varint(n uint64) {
	var digits [binary.MaxVarintLen64]byte
	count := binary.PutUvarint(digits[:], n)
	copy(w.reserve(count), digits[:])
}

func (w *wireEncoder) tag(number protoreflect.FieldNumber, wire wireType) {
	w.varint(uint64(number)<<wireTypeBits | uint64(wire))
}

// enclose makes a record of all that was written since the output had the given size.
func (w *wireEncoder) enclose(number protoreflect.FieldNumber, sizeBefore int) {
	w.varint(uint64(w.size - sizeBefore))
	w.tag(number, lengthWire)
}

func (w *wireEncoder) message(n *node, m protoreflect.Message) error {
	if w.depth >= messageDepthMax {
		return errMessageTooDeep
	}
	if w.depth >= cycleCheckDepth && m.IsValid() {
		if w.ancestors[m.Interface()] {
			return errCycle
		}
		if w.ancestors == nil {
			w.ancestors = map[protoreflect.ProtoMessage]bool{}
		}
		w.ancestors[m.Interface()] = true
		defer delete(w.ancestors, m.Interface())
	}
	w.depth++
	for _, f := range slices.Backward(n.stored) {
		v, ok := f.proto.valueIn(m)
		if !ok {
			continue
		}
		if err := w.field(f.proto, v); err == errNotUTF8 { //nolint:errorlint // If it is wrapped, it has its place already.
			return fmt.Errorf("%s.%s: %w", n.place(), f.name, err)
		} else if err != nil {
			return err
		}
	}
	w.depth--
	if !w.isArgument {
		return nil
	}
	// The servers may know these fields. If not, the caller must learn that. They precede the others, so that the member of a
	// oneof that the caller has set wins.
	unknown := m.GetUnknown()
	copy(w.reserve(len(unknown)), unknown)
	return checkNoExtension(n, m)
}

func checkNoExtension(n *node, m protoreflect.Message) error {
	if !n.isExtensible {
		return nil
	}
	for d := range m.Range {
		if d.IsExtension() {
			return fmt.Errorf("%s has the extension %s, which a call cannot carry; use an ordinary field", n.place(), d.FullName())
		}
	}
	return nil
}

func (w *wireEncoder) field(p *protoField, v protoreflect.Value) (err error) {
	switch {
	case p.shape == mapShape:
		return w.entries(p, v.Map())
	case p.shape != listShape:
		return w.record(p.number, p.kind, p.message, v)
	case isNumeric(p.kind):
		list, before := v.List(), w.size
		for i := list.Len() - 1; i >= 0; i-- {
			w.numeric(p.kind, list.Get(i))
		}
		w.enclose(p.number, before)
	default:
		list := v.List()
		for i := list.Len() - 1; i >= 0 && err == nil; i-- {
			err = w.record(p.number, p.kind, p.message, list.Get(i))
		}
	}
	return err
}

func (w *wireEncoder) entries(p *protoField, m protoreflect.Map) error {
	if w.depth >= messageDepthMax {
		return errMessageTooDeep
	}
	entries := entriesOf(m)
	slices.SortFunc(entries, func(a, b protoEntry) int { return compareMapKeys(p.keyKind, a.key, b.key) })
	w.depth++
	for _, entry := range slices.Backward(entries) {
		before := w.size
		if err := w.record(valueNumber, p.kind, p.message, entry.value); err != nil {
			return err
		}
		if err := w.record(keyNumber, p.keyKind, nil, entry.key); err != nil {
			return err
		}
		w.enclose(p.number, before)
	}
	w.depth--
	return nil
}

func compareMapKeys(kind protoreflect.Kind, a, b protoreflect.Value) int {
	switch kind {
	case protoreflect.StringKind:
		return cmp.Compare(a.String(), b.String())
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return cmp.Compare(a.Uint(), b.Uint())
	}
	return cmp.Compare(int64(bitsOf(kind, a)), int64(bitsOf(kind, b)))
}

// record writes one value with its tag. n is nil unless the value is a message.
func (w *wireEncoder) record(number protoreflect.FieldNumber, kind protoreflect.Kind, n *node, v protoreflect.Value) (err error) {
	before := w.size
	switch kind {
	case protoreflect.GroupKind:
		w.tag(number, endGroupWire)
		err = w.message(n, v.Message())
	case protoreflect.MessageKind:
		err = w.message(n, v.Message())
	case protoreflect.StringKind:
		if !w.allowsInvalidText && !utf8.ValidString(v.String()) {
			return errNotUTF8
		}
		copy(w.reserve(len(v.String())), v.String())
	case protoreflect.BytesKind:
		copy(w.reserve(len(v.Bytes())), v.Bytes())
	default:
		w.numeric(kind, v)
	}
	if wire := valueKinds[kind].wire; wire == lengthWire {
		w.enclose(number, before)
	} else {
		w.tag(number, wire)
	}
	return err
}

func (w *wireEncoder) numeric(kind protoreflect.Kind, v protoreflect.Value) {
	switch bits, wire := bitsOf(kind, v), valueKinds[kind].wire; {
	case wire == fixed32Wire:
		binary.LittleEndian.PutUint32(w.reserve(4), uint32(bits))
	case wire == fixed64Wire:
		binary.LittleEndian.PutUint64(w.reserve(8), bits)
	case kind == protoreflect.Sint32Kind, kind == protoreflect.Sint64Kind:
		w.varint(bits<<1 ^ uint64(int64(bits)>>63))
	default:
		w.varint(bits)
	}
}

package typed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"unicode/utf8"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Whether wire bytes are accepted, and the text of the error, must depend only on them and on the active schema
// (design/tables.md#messages-in-calls). docs/dev/internal-formats.md lists the rules, which can never change.

var (
	errNotWireBytes = errors.New("a message must be a MessagePack bin with its wire bytes")
	errTruncated    = errors.New("the wire bytes are truncated")
	errVarint       = errors.New("a varint has more than 64 bits")
	errTag          = errors.New("a tag has an invalid number or wire type")
	errGroupEnd     = errors.New("a group ends that has not begun")
)

// message decodes into the addressable struct v.
func (d *decoder) message(n *node, v reflect.Value) error {
	if n.numbered {
		return d.storedMessage(n, v)
	}
	if d.remaining() > 0 && !msgpcode.IsBin(d.data[d.at]) {
		return errNotWireBytes
	}
	data, err := d.bytes()
	if err != nil {
		return err
	}
	var m protoreflect.Message
	if !d.discards {
		m = messageIn(v)
	}
	return d.wireMessage(&wireReader{data: data, allowsInvalidText: d.answer}, n, m, 0)
}

// A wireReader reads the parts of records.
type wireReader struct {
	data  []byte // the unread rest
	depth int    // the number of enclosing messages, groups and entries

	allowsInvalidText bool
}

func (r *wireReader) varint() (uint64, error) {
	n, size := binary.Uvarint(r.data)
	switch {
	case size > 0:
		r.data = r.data[size:]
		return n, nil
	case size == 0:
		return 0, errTruncated
	}
	return 0, errVarint
}

func (r *wireReader) tag() (protoreflect.FieldNumber, wireType, error) {
	tag, err := r.varint()
	number, wire := tag>>wireTypeBits, wireType(tag&(1<<wireTypeBits-1))
	if err == nil && (number == 0 || number > numberMax || wire > fixed32Wire) {
		err = errTag
	}
	return protoreflect.FieldNumber(number), wire, err
}

// payload reads a value that is not a group. It has either bits or data.
func (r *wireReader) payload(wire wireType) (bits uint64, data []byte, err error) {
	var size uint64
	switch wire {
	case varintWire:
		bits, err = r.varint()
	case fixed32Wire:
		size = 4
	case fixed64Wire:
		size = 8
	default:
		size, err = r.varint()
	}
	if err != nil {
		return 0, nil, err
	}
	if size > uint64(len(r.data)) {
		return 0, nil, errTruncated
	}
	data, r.data = r.data[:size], r.data[size:]
	switch wire {
	case fixed32Wire:
		bits = uint64(binary.LittleEndian.Uint32(data))
	case fixed64Wire:
		bits = binary.LittleEndian.Uint64(data)
	}
	return bits, data, nil
}

// records passes each tag to read, which must read the value. It ends with the given group, or with the bytes if that is 0.
func (r *wireReader) records(group protoreflect.FieldNumber, read func(protoreflect.FieldNumber, wireType) error) error {
	if r.depth == messageDepthMax {
		return errMessageTooDeep
	}
	r.depth++
	defer func() { r.depth-- }()
	for len(r.data) > 0 || group != 0 {
		number, wire, err := r.tag()
		switch {
		case err != nil:
		case wire != endGroupWire:
			err = read(number, wire)
		case number == group:
			return nil
		default:
			err = errGroupEnd
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *wireReader) skip(number protoreflect.FieldNumber, wire wireType) error {
	if wire == startGroupWire {
		return r.records(number, r.skip)
	}
	_, _, err := r.payload(wire)
	return err
}

// keepUnknown is like skip, but adds the record to the unknown fields of m.
func (r *wireReader) keepUnknown(number protoreflect.FieldNumber, wire wireType, m protoreflect.Message) error {
	rest := r.data
	if err := r.skip(number, wire); err != nil {
		return err
	}
	unknown := binary.AppendUvarint(m.GetUnknown(), uint64(number)<<wireTypeBits|uint64(wire))
	m.SetUnknown(append(unknown, rest[:len(rest)-len(r.data)]...))
	return nil
}

// delimited reads a value with a length, and returns a reader for it.
func (r *wireReader) delimited() (wireReader, error) {
	_, data, err := r.payload(lengthWire)
	return wireReader{data, r.depth, r.allowsInvalidText}, err
}

// wireMessage merges records into m. If m is nil, it only checks them.
func (d *decoder) wireMessage(r *wireReader, n *node, m protoreflect.Message, group protoreflect.FieldNumber) error {
	unread := *r
	err := r.records(group, func(number protoreflect.FieldNumber, wire wireType) error {
		f := n.byNumber[number]
		if f == nil || !f.active {
			if d.closed {
				return d.unknownNumberError(n, strconv.Itoa(int(number)))
			}
			if d.answer && !n.dropsNumber(number) {
				return r.keepUnknown(number, wire, m)
			}
			return r.skip(number, wire)
		}
		into := m
		if m != nil && f.proto.descriptor == nil {
			clearOneof(m, f.proto.oneof)
			into = nil
		}
		err := d.wireField(r, f.proto, wire, into)
		if err != nil && d.failedAt == "" {
			return d.named(fmt.Errorf("%s.%s: %w", n.place(), f.name, err))
		}
		return err
	})
	if err == nil && d.disputes != nil && len(d.disputes.names) > 0 {
		err = d.disputes.checkMask(unread, n, group)
	}
	if err != nil && d.failedAt == "" {
		return d.named(fmt.Errorf("%s: %w", n.place(), err))
	}
	return err
}

func (d *decoder) unknownNumberError(n *node, number string) error {
	if d.query {
		return d.named(fmt.Errorf("%s has no field %s in this server's program; upgrade the server", n.place(), number))
	}
	if _, isActive := n.foreign[number]; isActive {
		return d.named(&LackError{n.missingNumberError("the command uses", number)})
	}
	return d.named(fmt.Errorf("%s has no field %s in the group's active schema; a new field becomes active when every member has it, "+
		"but a removed field or an extension never does", n.place(), number))
}

// clearOneof does what setting a dropped member of the oneof would do to the others. name may be empty.
func clearOneof(m protoreflect.Message, name protoreflect.Name) {
	if oneof := m.Descriptor().Oneofs().ByName(name); oneof != nil && !oneof.IsSynthetic() {
		if member := m.WhichOneof(oneof); member != nil {
			m.Clear(member)
		}
	}
}

func wrongWireError(got, want wireType) error {
	return fmt.Errorf("it has the wire type %d instead of %d", got, want)
}

// wireField reads the value of one record into m, which may be nil.
func (d *decoder) wireField(r *wireReader, p *protoField, wire wireType, m protoreflect.Message) error {
	switch {
	case p.shape == mapShape:
		return d.wireEntry(r, p, wire, m)
	case p.shape == listShape:
		var list protoreflect.List
		if m != nil {
			list = m.Mutable(p.descriptor).List()
		}
		return d.wireElements(r, p, wire, list)
	case p.message != nil:
		var inner protoreflect.Message
		if m != nil {
			inner = m.Mutable(p.descriptor).Message()
		}
		return d.innerMessage(r, p, wire, inner)
	}
	v, err := d.wireScalar(r, p, wire, m != nil)
	if err == nil && m != nil {
		m.Set(p.descriptor, v)
	}
	return err
}

// innerMessage reads one value of a field that has messages. m may be nil.
func (d *decoder) innerMessage(r *wireReader, p *protoField, wire wireType, m protoreflect.Message) error {
	if want := valueKinds[p.kind].wire; wire != want {
		return wrongWireError(wire, want)
	}
	if err := d.spend(p.message.typ); err != nil {
		return err
	}
	if wire == startGroupWire {
		return d.wireMessage(r, p.message, m, p.number)
	}
	inner, err := r.delimited()
	if err != nil {
		return err
	}
	return d.wireMessage(&inner, p.message, m, 0)
}

// wireElements reads one element, or packed ones. list may be nil.
func (d *decoder) wireElements(r *wireReader, p *protoField, wire wireType, list protoreflect.List) error {
	switch {
	case p.message != nil:
		var inner protoreflect.Message
		if list != nil {
			inner = list.AppendMutable().Message()
		}
		return d.innerMessage(r, p, wire, inner)
	case wire == lengthWire && isNumeric(p.kind):
		packed, err := r.delimited()
		for err == nil && len(packed.data) > 0 {
			err = d.wireElement(&packed, p, valueKinds[p.kind].wire, list)
		}
		return err
	}
	return d.wireElement(r, p, wire, list)
}

func (d *decoder) wireElement(r *wireReader, p *protoField, wire wireType, list protoreflect.List) error {
	v, err := d.wireScalar(r, p, wire, list != nil)
	if err != nil {
		return err
	}
	if list != nil {
		list.Append(v)
	}
	return d.spend(valueKinds[p.kind].typ)
}

// wireEntry reads one entry of a map into m, which may be nil.
func (d *decoder) wireEntry(r *wireReader, p *protoField, wire wireType, m protoreflect.Message) error {
	if wire != lengthWire {
		return wrongWireError(wire, lengthWire)
	}
	entry, err := r.delimited()
	if err != nil {
		return err
	}
	valueType, key, value := valueKinds[p.kind].typ, zeroScalar(p.keyKind), zeroScalar(p.kind)
	var entries protoreflect.Map
	var inner protoreflect.Message
	if m != nil {
		entries = m.Mutable(p.descriptor).Map()
	}
	if p.message != nil {
		valueType = p.message.typ // An entry without a value has a message too.
		if m != nil {
			value = entries.NewValue()
			inner = value.Message()
		}
	}
	if d.spend(valueKinds[p.keyKind].typ) != nil || d.spend(valueType) != nil {
		return errTooLarge
	}
	err = entry.records(0, func(number protoreflect.FieldNumber, wire wireType) (err error) {
		switch {
		case number == keyNumber:
			key, err = entry.scalar(p.keyKind, wire, m != nil)
		case number != valueNumber:
			err = fmt.Errorf("an entry of the map has the field %d", number)
		case p.message != nil:
			err = d.innerMessage(&entry, p, wire, inner)
		default:
			value, err = d.wireScalar(&entry, p, wire, m != nil)
		}
		return err
	})
	if err == nil && m != nil {
		entries.Set(key.MapKey(), value)
	}
	return err
}

// scalar reads a value that is not a message. Unless isWanted is set, it only checks it.
func (r *wireReader) scalar(kind protoreflect.Kind, wire wireType, isWanted bool) (v protoreflect.Value, err error) {
	if want := valueKinds[kind].wire; wire != want {
		return v, wrongWireError(wire, want)
	}
	bits, data, err := r.payload(wire)
	switch {
	case err != nil:
		return v, err
	case kind == protoreflect.StringKind && !r.allowsInvalidText && !utf8.Valid(data):
		return v, errNotUTF8
	case !isWanted:
		return v, nil
	case wire == lengthWire:
		return textValue(kind, data), nil
	case kind == protoreflect.Sint32Kind:
		bits &= math.MaxUint32
		fallthrough
	case kind == protoreflect.Sint64Kind:
		bits = bits>>1 ^ -(bits & 1)
	}
	return numericValue(kind, bits), nil
}

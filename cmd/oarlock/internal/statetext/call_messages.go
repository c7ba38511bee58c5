package statetext

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// A wireValue is one value in the wire bytes of a protobuf message.
type wireValue struct {
	typ  protowire.Type
	bits uint64
	data []byte // of a string, a message, a group or a packed list
}

// cutWireValue returns the value after a tag, and its size. A negative size is an error of package protowire.
func cutWireValue(number protowire.Number, typ protowire.Type, from []byte) (v wireValue, size int) {
	v.typ = typ
	switch typ {
	case protowire.VarintType:
		v.bits, size = protowire.ConsumeVarint(from)
	case protowire.Fixed64Type:
		v.bits, size = protowire.ConsumeFixed64(from)
	case protowire.Fixed32Type:
		var bits uint32
		bits, size = protowire.ConsumeFixed32(from)
		v.bits = uint64(bits)
	case protowire.BytesType:
		v.data, size = protowire.ConsumeBytes(from)
	case protowire.StartGroupType:
		v.data, size = protowire.ConsumeGroup(number, from)
	default:
		size = protowire.ConsumeFieldValue(number, typ, from)
	}
	return v, size
}

func readWireFields(message []byte) (map[protowire.Number][]wireValue, error) {
	fields := map[protowire.Number][]wireValue{}
	for len(message) > 0 {
		number, typ, tagSize := protowire.ConsumeTag(message)
		if tagSize < 0 {
			return nil, protowire.ParseError(tagSize)
		}
		v, size := cutWireValue(number, typ, message[tagSize:])
		if size < 0 {
			return nil, protowire.ParseError(size)
		}
		fields[number], message = append(fields[number], v), message[tagSize+size:]
	}
	return fields, nil
}

// wireTypeOf returns how a single value of a kind is sent.
func wireTypeOf(kind string) protowire.Type {
	switch kind {
	case "fixed32", "sfixed32", "float":
		return protowire.Fixed32Type
	case "fixed64", "sfixed64", "double":
		return protowire.Fixed64Type
	case "string", "bytes", "message", "group", "":
		return protowire.BytesType
	}
	return protowire.VarintType
}

// unpack replaces each packed list of numbers with its elements.
func unpack(values []wireValue, kind string) (all []wireValue, err error) {
	typ := wireTypeOf(kind)
	for _, v := range values {
		if v.typ != protowire.BytesType || typ == protowire.BytesType {
			all = append(all, v)
			continue
		}
		for packed := v.data; len(packed) > 0; {
			element, size := cutWireValue(0, typ, packed)
			if size < 0 {
				return nil, protowire.ParseError(size)
			}
			all, packed = append(all, element), packed[size:]
		}
	}
	return all, nil
}

// addMessage adds the fields that a message sets.
func (c *Calls) addMessage(w *rowWriter, path string, message []byte) error {
	fields, err := readWireFields(message)
	if err != nil {
		return err
	}
	numbers := slices.Sorted(maps.Keys(fields))
	return w.list("{", "}", len(numbers), func(i int) error {
		number := strconv.Itoa(int(numbers[i]))
		w.add(w.style.label(cmp.Or(c.names[path+"."+number], number)))
		return c.addMessageField(w, path+"."+number, fields[numbers[i]])
	})
}

func (c *Calls) addMessageField(w *rowWriter, path string, values []wireValue) (err error) {
	_, description := c.describe(path)
	if keyKind, _, isMap := cutBrackets(description, "map"); isMap {
		return w.list("{", "}", len(values), func(i int) error { return c.addMapEntry(w, path, keyKind, values[i].data) })
	}
	if len(values) == 1 && !strings.HasPrefix(description, "[]") {
		return c.addWireValue(w, path, values[0])
	}
	if strings.HasPrefix(description, "[]") {
		path += "[]"
		_, kind := c.describe(path)
		if values, err = unpack(values, kind); err != nil {
			return err
		}
	}
	return w.list("[", "]", len(values), func(i int) error { return c.addWireValue(w, path, values[i]) })
}

func (c *Calls) addMapEntry(w *rowWriter, path, keyKind string, entry []byte) error {
	const keyNumber, valueNumber = 1, 2
	fields, err := readWireFields(entry)
	if err != nil {
		return err
	}
	last := func(number protowire.Number, kind string) wireValue {
		if values := fields[number]; len(values) > 0 {
			return values[len(values)-1]
		}
		return wireValue{typ: wireTypeOf(kind)}
	}
	_, valueKind := c.describe(path + "[]")
	w.add(jsonName(wireScalarText(keyKind, last(keyNumber, keyKind))) + ": ")
	return c.addWireValue(w, path+"[]", last(valueNumber, valueKind))
}

func (c *Calls) addWireValue(w *rowWriter, path string, v wireValue) error {
	path, kind := c.describe(path)
	if kind == "message" || kind == "group" {
		return c.addMessage(w, path, v.data)
	}
	text := wireScalarText(kind, v)
	if kind == "enum" {
		text = enumText(w.style, c.names, path, text)
	}
	w.add(text)
	return nil
}

// wireScalarText shows a value of an unknown kind as a number or as bytes.
func wireScalarText(kind string, v wireValue) string {
	if v.typ == protowire.BytesType || v.typ == protowire.StartGroupType {
		if kind == "string" {
			return jsonStyle.text(v.data)
		}
		return jsonStyle.bytes(v.data)
	}
	var value any = v.bits
	switch kind {
	case "bool":
		value = v.bits != 0
	case "int32", "sfixed32", "enum":
		value = int32(v.bits)
	case "int64", "sfixed64":
		value = int64(v.bits)
	case "sint32", "sint64":
		value = protowire.DecodeZigZag(v.bits)
	case "float":
		value = math.Float32frombits(uint32(v.bits))
	case "double":
		value = math.Float64frombits(v.bits)
	}
	return jsonStyle.simple(value)
}

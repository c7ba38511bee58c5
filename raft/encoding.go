package raft

import (
	"fmt"
	"strconv"
	"strings"
)

// Ids and enumerations are strings in JSON and other text formats, as they are in logs. In MessagePack and gob they are
// bytes and numbers. Applications store these encodings, so every decoder also accepts the forms that earlier releases
// wrote (design/upgrades.md#public-types).
//
// The MessagePack methods exist because github.com/vmihailenco/msgpack would otherwise use MarshalText. Do not add
// MarshalBinary: gob would use it, and could no longer read stored values.

// MarshalText implements encoding.TextMarshaler. It returns the same text as String.
func (c ClusterID) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// MarshalText implements encoding.TextMarshaler. It returns the same text as String.
func (s StoreID) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// MarshalText implements encoding.TextMarshaler. It returns the same text as String.
func (r Role) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// MarshalText implements encoding.TextMarshaler. It returns the same text as String.
func (s ProgressState) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// MarshalText implements encoding.TextMarshaler. It returns the same text as String.
func (r Refusal) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. It accepts the text that String returns.
func (c *ClusterID) UnmarshalText(text []byte) error { return idFromText(text, c) }

// UnmarshalText implements encoding.TextUnmarshaler. It accepts the text that String returns.
func (s *StoreID) UnmarshalText(text []byte) error { return idFromText(text, s) }

// UnmarshalText implements encoding.TextUnmarshaler. It accepts a name or a number.
func (r *Role) UnmarshalText(text []byte) error { return enumFromText(text, r) }

// UnmarshalText implements encoding.TextUnmarshaler. It accepts a name or a number.
func (s *ProgressState) UnmarshalText(text []byte) error { return enumFromText(text, s) }

// UnmarshalText implements encoding.TextUnmarshaler. It accepts a name or a number.
func (r *Refusal) UnmarshalText(text []byte) error { return enumFromText(text, r) }

// UnmarshalJSON implements json.Unmarshaler. It accepts a string or an array of 16 numbers.
func (c *ClusterID) UnmarshalJSON(data []byte) error { return idFromJSON(data, c) }

// UnmarshalJSON implements json.Unmarshaler. It accepts a string or an array of 16 numbers.
func (s *StoreID) UnmarshalJSON(data []byte) error { return idFromJSON(data, s) }

// UnmarshalJSON implements json.Unmarshaler. It accepts a name or a number.
func (r *Role) UnmarshalJSON(data []byte) error { return enumFromJSON(data, r) }

// UnmarshalJSON implements json.Unmarshaler. It accepts a name or a number.
func (s *ProgressState) UnmarshalJSON(data []byte) error { return enumFromJSON(data, s) }

// UnmarshalJSON implements json.Unmarshaler. It accepts a name or a number.
func (r *Refusal) UnmarshalJSON(data []byte) error { return enumFromJSON(data, r) }

// MarshalMsgpack encodes the id as a MessagePack binary value of 16 bytes.
func (c ClusterID) MarshalMsgpack() ([]byte, error) { return idToMsgpack(c), nil }

// MarshalMsgpack encodes the id as a MessagePack binary value of 16 bytes.
func (s StoreID) MarshalMsgpack() ([]byte, error) { return idToMsgpack(s), nil }

// MarshalMsgpack encodes the value as a MessagePack integer.
func (r Role) MarshalMsgpack() ([]byte, error) { return []byte{msgpackUint8, byte(r)}, nil }

// MarshalMsgpack encodes the value as a MessagePack integer.
func (s ProgressState) MarshalMsgpack() ([]byte, error) { return []byte{msgpackUint8, byte(s)}, nil }

// MarshalMsgpack encodes the value as a MessagePack integer.
func (r Refusal) MarshalMsgpack() ([]byte, error) { return []byte{msgpackUint8, byte(r)}, nil }

// UnmarshalMsgpack decodes one MessagePack value: 16 bytes, or the text that String returns.
func (c *ClusterID) UnmarshalMsgpack(data []byte) error { return idFromMsgpack(data, c) }

// UnmarshalMsgpack decodes one MessagePack value: 16 bytes, or the text that String returns.
func (s *StoreID) UnmarshalMsgpack(data []byte) error { return idFromMsgpack(data, s) }

// UnmarshalMsgpack decodes one MessagePack value: an integer or a name.
func (r *Role) UnmarshalMsgpack(data []byte) error { return enumFromMsgpack(data, r) }

// UnmarshalMsgpack decodes one MessagePack value: an integer or a name.
func (s *ProgressState) UnmarshalMsgpack(data []byte) error { return enumFromMsgpack(data, s) }

// UnmarshalMsgpack decodes one MessagePack value: an integer or a name.
func (r *Refusal) UnmarshalMsgpack(data []byte) error { return enumFromMsgpack(data, r) }

func idFromText[T ~[16]byte](text []byte, id *T) error {
	parsed, err := parseID(string(text))
	if err != nil {
		return fmt.Errorf("id %q: %w", text, err)
	}
	*id = parsed
	return nil
}

func idFromJSON[T ~[16]byte](data []byte, id *T) error {
	text := string(data)
	if text == "null" {
		return nil
	}
	if unquoted, err := strconv.Unquote(text); err == nil {
		return idFromText([]byte(unquoted), id)
	}
	var parsed [16]byte
	numbers := strings.Split(strings.Trim(text, "[] \t\r\n"), ",")
	if len(numbers) != len(parsed) {
		return fmt.Errorf("id %s: must be a string or an array of %d numbers", text, len(parsed))
	}
	for i, number := range numbers {
		b, err := strconv.ParseUint(strings.TrimSpace(number), 10, 8)
		if err != nil {
			return fmt.Errorf("id %s: %w", text, err)
		}
		parsed[i] = byte(b)
	}
	*id = parsed
	return nil
}

func idToMsgpack(id [16]byte) []byte { return append([]byte{msgpackBin8, byte(len(id))}, id[:]...) }

func idFromMsgpack[T ~[16]byte](data []byte, id *T) error {
	content, ok := parseMsgpackBytes(data)
	if !ok {
		return fmt.Errorf("the MessagePack value %x is not an id: it must be binary or a string", data)
	}
	if len(content) != len(*id) { // The text form has at least 32 bytes, so the length identifies the form.
		return idFromText(content, id)
	}
	*id = T(content)
	return nil
}

// enum is a small number whose values have distinct names.
type enum interface {
	~uint8
	String() string
}

// enumFromText parses a value's name or number. Version 0.1.0 wrote the keys of JSON maps as quoted numbers.
func enumFromText[T enum](text []byte, to *T) error {
	if number, err := strconv.ParseUint(string(text), 10, 8); err == nil {
		*to = T(number)
		return nil
	}
	for number := range 1 << 8 {
		if T(number).String() == string(text) {
			*to = T(number)
			return nil
		}
	}
	return fmt.Errorf("%q is neither the name of a %T nor a number from 0 to 255", text, *to)
}

func enumFromJSON[T enum](data []byte, to *T) error {
	if string(data) == "null" {
		return nil
	}
	if unquoted, err := strconv.Unquote(string(data)); err == nil {
		data = []byte(unquoted)
	}
	return enumFromText(data, to)
}

func enumFromMsgpack[T enum](data []byte, to *T) error {
	if name, ok := parseMsgpackBytes(data); ok {
		return enumFromText(name, to)
	}
	number, ok := parseMsgpackUint8(data)
	if !ok {
		return fmt.Errorf("the MessagePack value %x is neither the name of a %T nor a number from 0 to 255", data, *to)
	}
	*to = T(number)
	return nil
}

// The first byte of a MessagePack value gives its format. Each format from msgpackBin8 on is followed by its wider
// variants, which double the size of the length or number.
const (
	msgpackFixMap = 0x80 // Every smaller byte is an integer with that value.
	msgpackFixStr = 0xa0 // The low five bits hold the length of the string.
	msgpackBin8   = 0xc4
	msgpackUint8  = 0xcc
	msgpackInt8   = 0xd0
	msgpackStr8   = 0xd9
)

// parseMsgpackBytes returns the content of data if data is exactly one binary value or string.
func parseMsgpackBytes(data []byte) (content []byte, ok bool) {
	if len(data) == 0 {
		return nil, false
	}
	format, rest := data[0], data[1:]
	var length uint64
	switch {
	case format&^0x1f == msgpackFixStr:
		length, content, ok = uint64(format&0x1f), rest, true
	case msgpackBin8 <= format && format < msgpackBin8+3:
		length, content, ok = cutBigEndian(rest, 1<<(format-msgpackBin8))
	case msgpackStr8 <= format && format < msgpackStr8+3:
		length, content, ok = cutBigEndian(rest, 1<<(format-msgpackStr8))
	}
	return content, ok && length == uint64(len(content))
}

// parseMsgpackUint8 returns the value of data if data is exactly one integer from 0 to 255, in a format of any width.
func parseMsgpackUint8(data []byte) (value uint8, ok bool) {
	if len(data) == 0 {
		return 0, false
	}
	format, rest := data[0], data[1:]
	var number uint64
	switch {
	case format < msgpackFixMap:
		number, ok = uint64(format), true
	case msgpackUint8 <= format && format < msgpackUint8+4:
		number, rest, ok = cutBigEndian(rest, 1<<(format-msgpackUint8))
	case msgpackInt8 <= format && format < msgpackInt8+4:
		number, rest, ok = cutBigEndian(rest, 1<<(format-msgpackInt8))
		ok = ok && data[1]&0x80 == 0 // The sign bit must be clear.
	}
	return uint8(number), ok && len(rest) == 0 && number < 1<<8
}

// cutBigEndian splits data into a number of size bytes and the rest.
func cutBigEndian(data []byte, size int) (number uint64, rest []byte, ok bool) {
	if len(data) < size {
		return 0, nil, false
	}
	for _, b := range data[:size] {
		number = number<<8 | uint64(b)
	}
	return number, data[size:], true
}

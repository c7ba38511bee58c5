package raft

import (
	"fmt"
	"strconv"
	"strings"
)

// Ids and names are words in JSON, as they are in logs. The methods UnmarshalJSON also take the numbers that a type is made of, which
// is what JSON had before there were these methods.

// MarshalText implements encoding.TextMarshaler with the form of String.
func (c ClusterID) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// MarshalText implements encoding.TextMarshaler with the form of String.
func (s StoreID) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// MarshalText implements encoding.TextMarshaler with the form of String.
func (r Role) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// MarshalText implements encoding.TextMarshaler with the form of String.
func (s ProgressState) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// MarshalText implements encoding.TextMarshaler with the form of String.
func (r Refusal) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalJSON implements json.Unmarshaler.
func (c *ClusterID) UnmarshalJSON(data []byte) error { return readID(data, (*[16]byte)(c)) }

// UnmarshalJSON implements json.Unmarshaler.
func (s *StoreID) UnmarshalJSON(data []byte) error { return readID(data, (*[16]byte)(s)) }

// UnmarshalJSON implements json.Unmarshaler.
func (r *Role) UnmarshalJSON(data []byte) error { return readName(data, r) }

// UnmarshalJSON implements json.Unmarshaler.
func (s *ProgressState) UnmarshalJSON(data []byte) error { return readName(data, s) }

// UnmarshalJSON implements json.Unmarshaler.
func (r *Refusal) UnmarshalJSON(data []byte) error { return readName(data, r) }

func readID(data []byte, id *[16]byte) error {
	text := string(data)
	if text == "null" {
		return nil
	}
	if unquoted, err := strconv.Unquote(text); err == nil {
		read, err := parseID(unquoted)
		if err != nil {
			return fmt.Errorf("id %s: %w", text, err)
		}
		*id = read
		return nil
	}
	numbers := strings.Split(strings.Trim(text, "[] \t\r\n"), ",")
	if len(numbers) != len(id) {
		return fmt.Errorf("id %s: must be a string or an array of %d numbers", text, len(id))
	}
	var read [16]byte
	for i, number := range numbers {
		b, err := strconv.ParseUint(strings.TrimSpace(number), 10, 8)
		if err != nil {
			return fmt.Errorf("id %s: %w", text, err)
		}
		read[i] = byte(b)
	}
	*id = read
	return nil
}

// readName reads a small number by its name.
func readName[T interface {
	~uint8
	String() string
}](data []byte, to *T) error {
	text := string(data)
	if text == "null" {
		return nil
	}
	name, err := strconv.Unquote(text)
	if err != nil {
		number, err := strconv.ParseUint(text, 10, 8)
		if err != nil {
			return fmt.Errorf("%s is neither a name nor a number from 0 to 255", text)
		}
		*to = T(number)
		return nil
	}
	for number := range 1 << 8 {
		if T(number).String() == name {
			*to = T(number)
			return nil
		}
	}
	return fmt.Errorf("there is no %T with the name %s", *to, text)
}

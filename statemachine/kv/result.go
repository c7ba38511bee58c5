package kv

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Code is the first value of every result.
type Code uint8

// Result codes. Later versions may add codes, but existing codes never change.
const (
	CodeOK             Code = 0
	CodeNotFound       Code = 1 // Get: the key does not exist
	CodeBadCommand     Code = 2 // the command is malformed
	CodeUnknownCommand Code = 3 // this version does not know the command
	CodeTooLarge       Code = 4 // the key or the new value is too long
)

// The errors of this package.
var (
	// ErrBadCommand means that the command was malformed, and has changed nothing.
	ErrBadCommand = errors.New("kv: malformed command")
	// ErrUnknownCommand means that the servers do not know this command. It has changed nothing.
	ErrUnknownCommand = errors.New("kv: unknown command")
	// ErrTooLarge means that the key or value exceeds KeyBytesMax or ValueBytesMax. The command has changed nothing.
	ErrTooLarge = errors.New("kv: key or value too large")
	// ErrBadQuery means that the query is malformed or unknown.
	ErrBadQuery = errors.New("kv: malformed query")
	// ErrBadResult means that the bytes passed to a Decode function are not a valid result of the corresponding command
	// or query.
	ErrBadResult = errors.New("kv: malformed result")
)

// resultBytesMax is the size of the longest command result: the array header, the code and a 64-bit number.
const resultBytesMax = 1 + 1 + 9

// ResultBytesMax implements statemachine.BoundedResults.
func (m *Machine) ResultBytesMax() int { return resultBytesMax }

func appendResult(b []byte, code Code, number uint64) []byte {
	return appendUint(append(b, 0x92, byte(code)), number)
}

// decodeCommand reads the result of a command: [code, number].
func decodeCommand(result []byte) (int64, error) {
	r := msgpackReader{rest: result}
	n, code, number := r.readArrayLen(), r.readInt(), r.readInt()
	if n != 2 || !r.consumedAll() || number < 0 {
		return 0, fmt.Errorf("%w: % x", ErrBadResult, truncateForError(result))
	}
	switch Code(code) {
	case CodeOK:
		return number, nil
	case CodeBadCommand:
		return 0, ErrBadCommand
	case CodeUnknownCommand:
		return 0, ErrUnknownCommand
	case CodeTooLarge:
		return 0, ErrTooLarge
	}
	return 0, fmt.Errorf("%w: result code %d is unknown to this client version", ErrBadResult, code)
}

// truncateForError shortens b, so that an error message that quotes b stays readable.
func truncateForError(b []byte) []byte { return b[:min(len(b), 32)] }

func decodeFlag(result []byte) (bool, error) {
	n, err := decodeCommand(result)
	if err == nil && n > 1 {
		err = fmt.Errorf("%w: got %d, want 0 or 1", ErrBadResult, n)
	}
	return n == 1, err
}

// DecodePut decodes the result of Put and PutExpiring: whether the key existed before.
func DecodePut(result []byte) (existed bool, err error) { return decodeFlag(result) }

// DecodeAppend decodes the result of Append: the length of the new value in bytes.
func DecodeAppend(result []byte) (length int, err error) {
	n, err := decodeCommand(result)
	return int(n), err
}

// DecodeCompareAndSet decodes the result of CompareAndSet and CompareAndSetExpiring: whether the key was set.
func DecodeCompareAndSet(result []byte) (set bool, err error) { return decodeFlag(result) }

// DecodeDelete decodes the result of Delete: whether the key existed.
func DecodeDelete(result []byte) (existed bool, err error) { return decodeFlag(result) }

// DecodeCompareAndDelete decodes the result of CompareAndDelete: whether the key was deleted.
func DecodeCompareAndDelete(result []byte) (deleted bool, err error) { return decodeFlag(result) }

// DecodeGet decodes the result of Get. The value shares memory with result.
func DecodeGet(result []byte) (value []byte, found bool, err error) {
	r := msgpackReader{rest: result}
	n, code, value := r.readArrayLen(), Code(r.readInt()), r.readBytesOrNil()
	if n != 2 || !r.consumedAll() || code > CodeNotFound || (code == CodeOK) != (value != nil) {
		return nil, false, fmt.Errorf("%w: % x", ErrBadResult, truncateForError(result))
	}
	return value, code == CodeOK, nil
}

// Pair is a key and its value.
type Pair struct {
	Key   []byte
	Value []byte
}

// DecodeScan decodes the result of Scan, in the order of the keys. The pairs share memory with result.
func DecodeScan(result []byte) (pairs []Pair, more bool, err error) {
	r := msgpackReader{rest: result}
	n, code := r.readArrayLen(), r.readInt()
	more = r.readBool()
	size := r.readArrayLen()
	// Each key and each value takes at least two bytes. Checking that first prevents a large allocation for a corrupt count.
	if n == 3 && code == 0 && !r.failed && size%2 == 0 && size <= len(r.rest)/2 {
		pairs = make([]Pair, 0, size/2)
		for range size / 2 {
			pairs = append(pairs, Pair{Key: r.readBytes(), Value: r.readBytes()})
		}
		if r.consumedAll() {
			return pairs, more, nil
		}
	}
	return nil, false, fmt.Errorf("%w: % x", ErrBadResult, truncateForError(result))
}

// DecodeCount decodes the result of Count.
func DecodeCount(result []byte) (int, error) {
	r := msgpackReader{rest: result}
	n, code, count := r.readArrayLen(), r.readInt(), r.readInt()
	if n != 2 || code != 0 || !r.consumedAll() || count < 0 {
		return 0, fmt.Errorf("%w: % x", ErrBadResult, truncateForError(result))
	}
	return int(count), nil
}

// DecodeHash decodes the result of HashOf. Servers that executed the same log entries return the same hash.
func DecodeHash(result []byte) (hash uint64, count int, err error) {
	r := msgpackReader{rest: result}
	n, code, sum, keys := r.readArrayLen(), r.readInt(), r.readBytes(), r.readInt()
	if n != 3 || code != 0 || len(sum) != 8 || !r.consumedAll() || keys < 0 {
		return 0, 0, fmt.Errorf("%w: % x", ErrBadResult, truncateForError(result))
	}
	return binary.BigEndian.Uint64(sum), int(keys), nil
}

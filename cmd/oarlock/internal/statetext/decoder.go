package statetext

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// depthMax bounds the recursion, because a state in another format can look like endlessly nested arrays.
const depthMax = 10_000

var errTooDeep = fmt.Errorf("a value has more than %d levels of nesting", depthMax)

// tagCode is unused in MessagePack. In Python's snapshots, it precedes an array that stands for a type such as deque.
const tagCode = 0xc1

// A tokenKind is a type of MessagePack, with its name in errors.
type tokenKind string

const (
	simpleToken    tokenKind = "nil, a bool or a number"
	stringToken    tokenKind = "a string"
	bytesToken     tokenKind = "a byte string"
	extensionToken tokenKind = "an extension"
	arrayToken     tokenKind = "an array"
	mapToken       tokenKind = "a map"
	tagToken       tokenKind = "a tag"
)

// A token is a scalar, or the header of an array or a map.
type token struct {
	kind      tokenKind
	simple    any    // the value of a simpleToken
	length    int    // of an array or a map
	data      []byte // of a string, a byte string or an extension; valid until the next token
	extension int8
}

func (t token) isNil() bool { return t.kind == simpleToken && t.simple == nil }

func (t token) require(kind tokenKind) error {
	if t.kind != kind {
		return fmt.Errorf("found %s instead of %s", t.kind, kind)
	}
	return nil
}

// An input is a reader to which the MessagePack library adds no buffer, so that it can also be read directly.
type input interface {
	io.Reader
	io.ByteScanner
}

// A decoder reads tokens. It does not trust lengths: memory grows only with the bytes that are present.
type decoder struct {
	from    input
	library *msgpack.Decoder
	buffer  []byte
}

func newDecoder(from input) *decoder { return &decoder{from: from, library: msgpack.NewDecoder(from)} }

func (d *decoder) next() (t token, err error) {
	code, err := d.library.PeekCode()
	switch {
	case err != nil:
	case code == tagCode:
		t.kind = tagToken
		_, err = d.from.ReadByte()
	case msgpcode.IsFixedMap(code) || code == msgpcode.Map16 || code == msgpcode.Map32:
		t.kind = mapToken
		t.length, err = d.library.DecodeMapLen()
	case msgpcode.IsFixedArray(code) || code == msgpcode.Array16 || code == msgpcode.Array32:
		t.kind = arrayToken
		t.length, err = d.library.DecodeArrayLen()
	case msgpcode.IsString(code):
		t.kind = stringToken
		t.data, err = d.data(d.library.DecodeBytesLen())
	case msgpcode.IsBin(code):
		t.kind = bytesToken
		t.data, err = d.data(d.library.DecodeBytesLen())
	case msgpcode.IsExt(code):
		var length int
		t.kind = extensionToken
		t.extension, length, err = d.library.DecodeExtHeader()
		t.data, err = d.data(length, err)
	default:
		t.kind = simpleToken
		t.simple, err = d.library.DecodeInterface()
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return t, err
}

// data reads the bytes after a header, unless reading the header has failed.
func (d *decoder) data(length int, err error) ([]byte, error) {
	const stepBytes = 64 << 10
	d.buffer = d.buffer[:0]
	for err == nil && len(d.buffer) < length {
		start := len(d.buffer)
		step := min(length-start, stepBytes)
		d.buffer = slices.Grow(d.buffer, step)[:start+step]
		_, err = io.ReadFull(d.from, d.buffer[start:])
	}
	return d.buffer, err
}

// expect reads a token that must be of one kind.
func (d *decoder) expect(kind tokenKind) (token, error) {
	t, err := d.next()
	if err != nil {
		return t, err
	}
	return t, t.require(kind)
}

// each reads the header of an array or a map, and calls read for each element or entry.
func (d *decoder) each(kind tokenKind, read func() error) error {
	t, err := d.expect(kind)
	for i := 0; i < t.length && err == nil; i++ {
		err = read()
	}
	return err
}

func (d *decoder) text() (string, error) {
	t, err := d.expect(stringToken)
	return string(t.data), err
}

func (d *decoder) number() (uint64, error) { return d.library.DecodeUint64() }

// skip reads one value of standard MessagePack.
func (d *decoder) skip() error {
	for unread := int64(1); unread > 0; unread-- {
		t, err := d.next()
		switch {
		case err != nil:
			return err
		case t.kind == tagToken:
			return errTag
		case t.kind == mapToken:
			unread += 2 * int64(t.length)
		default:
			unread += int64(t.length)
		}
	}
	return nil
}

var errTag = errors.New("found the code c1, which MessagePack does not use")

func (d *decoder) finish() error { return requireEnd(d.from) }

var errMoreBytes = errors.New("unexpected bytes follow its end")

func requireEnd(from io.ByteReader) error {
	switch _, err := from.ReadByte(); {
	case err == nil:
		return errMoreBytes
	case errors.Is(err, io.EOF):
		return nil
	default:
		return err
	}
}

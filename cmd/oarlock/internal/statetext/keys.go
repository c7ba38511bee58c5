package statetext

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/rows"
)

var (
	errShortKey = errors.New("a key is shorter than its type requires")
	errLongKey  = errors.New("a key is longer than its type allows")
)

// A keyPart converts one part of a table's keys (docs/dev/internal-formats.md#keys-of-a-go-table,
// docs/dev/internal-formats.md#tables-of-a-python-class).
type keyPart struct {
	wanted string // describes the words that encode accepts
	// read returns the text of the part with which a key begins, and the rest of the key.
	read   func(s style, key []byte) (text string, rest []byte, err error)
	encode func(word string) (part []byte, ok bool)
	// encodePrefix encodes the beginning of a string or of bytes. It is nil for other types.
	encodePrefix func(word keyWord) (part span, ok bool)
}

// A keyWord is one part of a key as the user has typed it.
type keyWord struct {
	text    string
	isBytes bool // it was written as an object, so text has the bytes themselves
}

// A span has the keys that begin with first, with last, or with anything between them.
type span struct{ first, last []byte }

// readKey returns the texts of a key's parts, and the bytes after them.
func readKey(s style, key []byte, parts []keyPart) (texts []string, rest []byte, err error) {
	texts = make([]string, len(parts))
	for i, part := range parts {
		if texts[i], key, err = part.read(s, key); err != nil {
			return nil, nil, err
		}
	}
	return texts, key, nil
}

// fixedPart returns a part that always has the same size.
func fixedPart(wanted string, size int, text func(s style, part []byte) string, encode func(word string) ([]byte, bool)) keyPart {
	return keyPart{wanted: wanted, encode: encode, read: func(s style, key []byte) (string, []byte, error) {
		if size > len(key) {
			return "", nil, errShortKey
		}
		return text(s, key[:size]), key[size:], nil
	}}
}

// goPart returns a part that package rows encodes like a T.
func goPart[T any](wanted string, text func(style, T) string, parse func(word string) (T, error)) keyPart {
	encode := func(value T) []byte { return rows.AppendKey(nil, reflect.ValueOf(&value).Elem()) }
	return fixedPart(wanted, len(encode(*new(T))), func(s style, part []byte) string {
		var value T
		rows.ReadKey(part, reflect.ValueOf(&value).Elem()) // It checks only the size.
		return text(s, value)
	}, func(word string) ([]byte, bool) {
		value, err := parse(word)
		return encode(value), err == nil
	})
}

func plainText[T any](_ style, value T) string { return fmt.Sprint(value) }

// escapedPart returns the part for a string or a byte string. Both languages escape those alike.
func escapedPart(text func(s style, part []byte) string) keyPart {
	encode := func(word string) []byte { return rows.AppendKey(nil, reflect.ValueOf(word)) }
	return keyPart{
		read: func(s style, key []byte) (string, []byte, error) {
			part, rest, found := bytes.Cut(key, []byte("\x00\x01"))
			if !found {
				return "", nil, errShortKey
			}
			return text(s, bytes.ReplaceAll(part, []byte("\x00\xff"), []byte("\x00"))), rest, nil
		},
		encode: func(word string) ([]byte, bool) { return encode(word), true },
		encodePrefix: func(word keyWord) (span, bool) {
			prefix := rows.OpenString(encode(word.text))
			return span{prefix, prefix}, true
		},
	}
}

// encodeBytes returns an encoder for a fixed number of bytes. It takes them as they are, or in hexadecimal like a UUID.
func encodeBytes(size int) func(word string) ([]byte, bool) {
	return func(word string) ([]byte, bool) {
		if len(word) == size {
			return []byte(word), true
		}
		part, err := hex.DecodeString(strings.ReplaceAll(word, "-", ""))
		return part, err == nil && len(part) == size
	}
}

// bytesPart returns the part for a fixed number of bytes. A prefix is hexadecimal, and may end within a byte. With takesText, a
// prefix that has other characters stands for its own bytes.
func bytesPart(wanted string, size int, takesText bool, text func(s style, part []byte) string) keyPart {
	part := fixedPart(wanted, size, text, encodeBytes(size))
	part.encodePrefix = func(word keyWord) (span, bool) {
		digits := strings.ReplaceAll(word.text, "-", "")
		padding := len(digits) % 2
		first, err := hex.DecodeString(digits + "0"[:padding])
		isOnlyDashes := digits == "" && word.text != ""
		isHexadecimal := err == nil && !isOnlyDashes
		if word.isBytes || !isHexadecimal {
			return span{[]byte(word.text), []byte(word.text)}, len(word.text) <= size && (word.isBytes || takesText)
		}
		last := bytes.Clone(first)
		if padding == 1 {
			last[len(last)-1] |= 0x0f
		}
		return span{first, last}, len(first) <= size
	}
	return part
}

const wantedTime = "a time such as 2031-02-03T04:05:06Z"

var boolPart = goPart("true or false", plainText, strconv.ParseBool)

// goKeyPunctuation matches all of a key's description but the types of its parts, as in {At:time,ID:[2]byte}.
var goKeyPunctuation = regexp.MustCompile(`[^{},:]*:|[{},]`)

func goKeyParts(description string) (parts []keyPart, err error) {
	for name := range strings.FieldsSeq(goKeyPunctuation.ReplaceAllString(description, " ")) {
		var part keyPart
		length, element, _ := cutBrackets(name, "")
		switch size, err := strconv.Atoi(length); {
		case name == "string":
			part = escapedPart(style.text)
		case name == "time":
			part = goPart(wantedTime, func(s style, t time.Time) string { return s.word(timeText(t.Unix(), uint32(t.Nanosecond()))) }, parseTime)
		case name == "bool":
			part = boolPart
		case name == "float32":
			part = goFloatPart(32)
		case name == "float64":
			part = goFloatPart(64)
		case strings.HasPrefix(name, "int"):
			part = goPart("an integer", plainText, func(word string) (int64, error) { return strconv.ParseInt(word, 10, 64) })
		case strings.HasPrefix(name, "uint"):
			part = goPart("an integer without a sign", plainText, func(word string) (uint64, error) { return strconv.ParseUint(word, 10, 64) })
		case element == "byte" && err == nil && size >= 0:
			part = bytesPart(fmt.Sprintf("%d bytes in hexadecimal", size), size, true, style.bytes)
		default:
			return nil, unknownTypeError(name)
		}
		parts = append(parts, part)
	}
	return parts, nil
}

// goFloatPart returns the part for a float32 or a float64, which both have 8 bytes in a key.
func goFloatPart(bits int) keyPart {
	return goPart("a number", func(s style, f float64) string { return s.float(f, bits) },
		func(word string) (float64, error) { return strconv.ParseFloat(word, bits) })
}

// pythonKeyParts takes a kind such as table[tuple[datetime,int]].
func pythonKeyParts(kind string) (parts []keyPart, err error) {
	names, _, isTable := cutBrackets(kind, "table")
	if !isTable {
		return nil, unknownTypeError(kind)
	}
	if inside, _, isTuple := cutBrackets(names, "tuple"); isTuple {
		names = inside
	}
	for name := range strings.FieldsFuncSeq(names, func(r rune) bool { return r == ',' }) {
		part, isKnown := pythonParts[name]
		if !isKnown {
			return nil, unknownTypeError(name)
		}
		parts = append(parts, part)
	}
	return parts, nil
}

const (
	secondsPerDay = 24 * 60 * 60
	uuidBytes     = 16
)

var pythonParts = map[string]keyPart{
	"str":   escapedPart(style.text),
	"bytes": escapedPart(style.bytes),
	"bool":  boolPart,
	"int": integerPart("an integer", plainText, func(word string) (*big.Int, bool) {
		return new(big.Int).SetString(word, 10)
	}),
	"date": fixedPart("a date such as 2031-02-03", 3, func(s style, b []byte) string {
		ordinal := int(b[0])<<16 | int(b[1])<<8 | int(b[2])
		return s.word(time.Date(1, time.January, ordinal, 0, 0, 0, 0, time.UTC).Format(time.DateOnly))
	}, func(word string) ([]byte, bool) {
		day, err := time.Parse(time.DateOnly, word)
		return binary.BigEndian.AppendUint32(nil, uint32((day.Unix()-firstSecond)/secondsPerDay+1))[1:], err == nil && day.Year() > 0
	}),
	"datetime": integerPart(wantedTime, func(s style, microseconds *big.Int) string {
		t := time.UnixMicro(microseconds.Int64())
		return s.word(timeText(t.Unix(), uint32(t.Nanosecond())))
	}, func(word string) (*big.Int, bool) {
		t, err := parseTime(word)
		return big.NewInt(t.UnixMicro()), err == nil && t.Equal(time.UnixMicro(t.UnixMicro()))
	}),
	"UUID": bytesPart("a UUID", uuidBytes, false, func(s style, b []byte) string {
		return s.word(fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:]))
	}),
}

// The first byte of a Python int has its sign and its size.
const (
	integerZero     = 0x80
	integerBytesMax = 127
)

func integerPart(wanted string, text func(style, *big.Int) string, parse func(word string) (*big.Int, bool)) keyPart {
	read := func(s style, key []byte) (string, []byte, error) {
		if len(key) == 0 {
			return "", nil, errShortKey
		}
		size, isNegative := int(key[0])-integerZero, key[0] < integerZero
		if isNegative {
			size = integerZero - 1 - int(key[0])
		}
		if size >= len(key) {
			return "", nil, errShortKey
		}
		return text(s, bigInteger(key[1:1+size], isNegative)), key[1+size:], nil
	}
	return keyPart{wanted: wanted, read: read, encode: func(word string) ([]byte, bool) {
		n, ok := parse(word)
		if !ok {
			return nil, false
		}
		return encodeInteger(n)
	}}
}

// encodeInteger encodes a negative n as the complement of the bytes of -1-n.
func encodeInteger(n *big.Int) (part []byte, ok bool) {
	if n.Sign() >= 0 {
		digits := n.Bytes()
		return append([]byte{integerZero + byte(len(digits))}, digits...), len(digits) <= integerBytesMax
	}
	part, ok = encodeInteger(new(big.Int).Not(n))
	for i := range part {
		part[i] = ^part[i]
	}
	return part, ok
}

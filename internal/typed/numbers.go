package typed

import (
	"bytes"
	"fmt"
	"math/big"
	"reflect"
	"regexp"
)

// These limit a number that a call sends as text, because every replica decodes it.
const (
	// exponentMax: the eight bytes "1e999999" take tens of milliseconds to decode as a big.Rat.
	exponentMax = 10_000
	// digitsMax: the time for a number grows with the square of its digits.
	digitsMax = 50_000
)

var (
	errExponent = fmt.Errorf("the exponent of a number must be between -%d and %[1]d", exponentMax)
	errDigits   = fmt.Errorf("a number may have at most %d characters", digitsMax)
)

// parsesDigits reports whether t is, or is defined as, a number of math/big.
func parsesDigits(t reflect.Type) bool {
	return t.ConvertibleTo(reflect.TypeFor[big.Int]()) || parsesExponent(t)
}

// parsesExponent reports whether t is, or is defined as, a type of math/big whose text can have an exponent. In other
// types, a text such as "12e34567" may be an id.
func parsesExponent(t reflect.Type) bool {
	return t.ConvertibleTo(reflect.TypeFor[big.Rat]()) || t.ConvertibleTo(bigFloatType)
}

// numberWithExponent matches the texts with an exponent that math/big accepts. In a hexadecimal number, e is a digit.
var numberWithExponent = regexp.MustCompile(`^[+-]?(?:0[xX][[:xdigit:]_.]+[pP]|(?:0[bBoO])?[0-9_.]+[eEpP])[+-]?([0-9_]+)$`)

// numberCharacters are those of all texts that math/big accepts.
const numberCharacters = "0123456789abcdefABCDEFxXoOpP+-_./"

// spendOnNumber checks the next value, whose type n has a number of math/big. It charges a byte for each digit that the
// exponent adds, which also limits the time for all numbers of a call.
func (d *decoder) spendOnNumber(n *node) error {
	ahead := d.reader
	text, err := ahead.bytes()
	if err != nil {
		return nil //nolint:nilerr // The type's decoding method decides whether it accepts other values.
	}
	// Only the start counts, because math/big converts the digits before it looks at what follows them.
	if len(text) > digitsMax && len(bytes.TrimLeft(text[:digitsMax+1], numberCharacters)) == 0 {
		return errDigits
	}
	if !n.expandsExponent {
		return nil
	}
	exponent := exponentOf(text)
	if exponent > exponentMax {
		return errExponent
	}
	return d.spendBytes(exponent)
}

// exponentOf returns the magnitude of a number's exponent, or any value above exponentMax if it exceeds that.
func exponentOf(text []byte) (exponent int64) {
	match := numberWithExponent.FindSubmatch(text)
	if match == nil {
		return 0
	}
	for _, digit := range match[1] {
		if digit != '_' && exponent <= exponentMax {
			exponent = 10*exponent + int64(digit-'0')
		}
	}
	return exponent
}

package typed

import (
	"fmt"
	"math/big"
	"reflect"
	"regexp"
)

// exponentMax limits the exponent of a number that a call sends as text. The eight bytes "1e999999" take tens of
// milliseconds to decode as a big.Rat, on every replica.
const exponentMax = 10_000

var errExponent = fmt.Errorf("the exponent of a number must be between -%d and %[1]d", exponentMax)

// parsesExponent reports whether t is, or is defined as, a type of math/big whose text can have an exponent. In other
// types, a text such as "12e34567" may be an id.
func parsesExponent(t reflect.Type) bool {
	return t.ConvertibleTo(reflect.TypeFor[big.Rat]()) || t.ConvertibleTo(bigFloatType)
}

// numberWithExponent matches the texts with an exponent that math/big accepts. In a hexadecimal number, e is a digit.
var numberWithExponent = regexp.MustCompile(`^[+-]?(?:0[xX][[:xdigit:]_.]+[pP]|(?:0[bBoO])?[0-9_.]+[eEpP])[+-]?([0-9_]+)$`)

// hasLargeExponent reports whether the next value is the text of a number whose exponent exceeds the limit.
func hasLargeExponent(ahead reader) bool {
	text, err := ahead.bytes()
	if err != nil {
		return false // The type's decoding method decides whether it accepts other values.
	}
	match := numberWithExponent.FindSubmatch(text)
	if match == nil {
		return false
	}
	exponent := 0
	for _, digit := range match[1] {
		if digit != '_' && exponent <= exponentMax {
			exponent = 10*exponent + int(digit-'0')
		}
	}
	return exponent > exponentMax
}

package typed

import (
	"math/big"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"
)

type (
	price    struct{ amount big.Rat }
	estimate struct{ amount *big.Float }
	serial   struct{ text string }
)

func (p *price) MarshalText() ([]byte, error)    { return p.amount.MarshalText() }
func (p *price) UnmarshalText(text []byte) error { return p.amount.UnmarshalText(text) }

func (e *estimate) MarshalBinary() ([]byte, error) { return e.amount.MarshalText() }
func (e *estimate) UnmarshalBinary(text []byte) error {
	e.amount = new(big.Float)
	return e.amount.UnmarshalText(text)
}

func (s *serial) MarshalText() ([]byte, error) { return []byte(s.text), nil }
func (s *serial) UnmarshalText(text []byte) error {
	s.text = string(text)
	return nil
}

func TestOnlyNewCallsHaveALimitForExponents(t *testing.T) {
	tooLarge := map[string]bool{
		"1e10001": true, "-1.5E-10001": true, ".1e+1_0_001": true, "1p10001": true, "0x1.eP10001": true, "0b1e010001": true,
		"1e10000": false, "1e-00010000": false, "0x1e99999": false, "99999": false,
	}
	for _, element := range []any{big.Rat{}, &big.Rat{}, price{}, estimate{}, serial{}} {
		argument := reflect.SliceOf(reflect.TypeOf(element))
		c, err := NewCodec(reflect.ValueOf(map[int]int{}), argument, stringType)
		require.NoError(t, err)
		query, err := c.AddQuery("q", argument, stringType)
		require.NoError(t, err)
		s, err := c.NewState()
		require.NoError(t, err)
		for text, refused := range tooLarge {
			command, err := msgpack.Marshal([]string{text})
			require.NoError(t, err)
			asked := c.DecodeQuery(query, append([]byte("\xc1\xa1q"), command...), reflect.New(argument).Interface())
			for _, err := range []error{s.admit(Unnamed, command), asked} {
				if refused && argument != reflect.TypeFor[[]serial]() {
					require.ErrorContains(t, err, "between -10000 and 10000", "%s in %s", text, argument)
				} else {
					require.NoError(t, err, "%s in %s", text, argument)
				}
			}
			require.NoError(t, s.DecodeCommand(Unnamed, command, reflect.New(argument).Interface()), "%s in %s", text, argument)
		}
	}
}

func TestOnlyNewCallsHaveALimitForDigits(t *testing.T) {
	longest := strings.Repeat("7", digitsMax)
	for _, element := range []any{&big.Int{}, &big.Rat{}, price{}, serial{}} {
		argument := reflect.SliceOf(reflect.TypeOf(element))
		c, err := NewCodec(reflect.ValueOf(map[int]int{}), argument, stringType)
		require.NoError(t, err)
		query, err := c.AddQuery("q", argument, stringType)
		require.NoError(t, err)
		s, err := c.NewState()
		require.NoError(t, err)
		for text, isTooLong := range map[string]bool{longest: false, longest + "7": true, "-" + longest + " euros": true} {
			command, err := msgpack.Marshal([]string{text})
			require.NoError(t, err)
			asked := c.DecodeQuery(query, append([]byte("\xc1\xa1q"), command...), reflect.New(argument).Interface())
			for _, err := range []error{s.admit(Unnamed, command), asked} {
				if isTooLong && argument != reflect.TypeFor[[]serial]() {
					require.ErrorIs(t, err, errDigits, "%s", argument)
				} else {
					require.NoError(t, err, "%s", argument)
				}
			}
		}
		logged, err := msgpack.Marshal([]string{longest + "7"})
		require.NoError(t, err)
		require.NoError(t, s.DecodeCommand(Unnamed, logged, reflect.New(argument).Interface()), "%s", argument)
	}
}

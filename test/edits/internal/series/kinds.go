package series

import (
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// A Kind converts between a number and the type of a field. The zero value of the type stands for 0.
type Kind[T any] struct {
	Put func(int) T
	Get func(T) int
}

// The kinds of fields.
var (
	Int  = Kind[int]{func(n int) int { return n }, func(n int) int { return n }}
	Text = Kind[string]{func(n int) string { return strings.Repeat("x", n) }, func(s string) int { return len(s) }}
	Map  = Kind[map[bool]int]{func(n int) map[bool]int { return map[bool]int{true: n} }, func(m map[bool]int) int { return m[true] }}
	Time = Kind[time.Time]{func(n int) time.Time { return time.Unix(0, int64(n)).UTC() }, time.Time.Nanosecond}
	Big  = Kind[big.Int]{func(n int) big.Int { return *big.NewInt(int64(n)) }, func(n big.Int) int { return int(n.Int64()) }}
	Port = Kind[netip.AddrPort]{
		func(n int) netip.AddrPort { return netip.AddrPortFrom(netip.IPv6Loopback(), uint16(n)) },
		func(a netip.AddrPort) int { return int(a.Port()) },
	}
	Picky = Kind[Nonzero]{func(n int) Nonzero { return Nonzero(n) }, func(n Nonzero) int { return int(n) }}
)

// typeOf holds the Go type of each kind.
var typeOf = map[string]string{
	"Int": "int", "Text": "string", "Map": "map[bool]int", "Time": "time.Time", "Big": "big.Int", "Port": "netip.AddrPort", "Picky": "Nonzero",
}

// Enum is a number that has gained MarshalText for a JSON API.
type Enum int

// MarshalText implements encoding.TextMarshaler.
func (e Enum) MarshalText() ([]byte, error) { return fmt.Append(nil, "number ", int(e)), nil }

// Shouted is a text that arrives changed.
type Shouted string

// MarshalText implements encoding.TextMarshaler.
func (s Shouted) MarshalText() ([]byte, error) { return []byte(s + "!"), nil }

// Nonzero is a number that cannot parse its zero value.
type Nonzero int

// MarshalText implements encoding.TextMarshaler.
func (n Nonzero) MarshalText() ([]byte, error) { return fmt.Append(nil, int(n)), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *Nonzero) UnmarshalText(text []byte) error {
	parsed, err := strconv.Atoi(string(text))
	*n = Nonzero(parsed)
	if parsed == 0 {
		return errors.Join(err, errors.New("the number is zero"))
	}
	return err
}

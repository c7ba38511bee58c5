// Command faulty is an application that compiles against 0.3.0 and every later version. Its state, commands and results
// have encoding methods that lose data. Tests edit this source to make further releases.
//
// Usage: faulty node CONFIG ID
package main

import (
	"errors"
	"fmt"
	"net"

	"github.com/oarlock/oarlock"
)

type (
	secret string // hides its value
	grade  int    // has no decoding method
	// payment inherits methods that omit Cents.
	payment struct {
		net.IP
		Cents int
	}
)

func (secret) MarshalText() ([]byte, error)  { return []byte("***"), nil }
func (g grade) MarshalText() ([]byte, error) { return fmt.Append(nil, "grade ", int(g)), nil }

type account struct {
	Owner   secret
	Balance grade
	Last    payment
}

type bank struct {
	Accounts map[secret]account
	Unused   int
}

type command struct {
	Op      string
	Account secret
	Amount  grade
	Weight  int
	Rate    float32
	Via     payment
}

func apply(b *bank, _ oarlock.Entry, c command) (*account, error) {
	a := b.Accounts[c.Account]
	switch {
	case c.Op == "nothing":
		return nil, nil
	case c.Op == "add":
		a.Balance += c.Amount
	case a.Balance < c.Amount:
		return &a, errors.New("the balance is too low")
	default:
		a.Balance -= c.Amount
	}
	a.Owner, a.Last = c.Account, payment{c.Via.IP, a.Last.Cents + c.Weight}
	b.Accounts[c.Account] = a
	return &a, nil
}

func show(b *bank, _ []byte) ([]byte, error) {
	texts := map[secret]string{}
	for name, a := range b.Accounts {
		texts[name] = fmt.Sprint(a.Owner, a.Balance, a.Last.IP, a.Last.Cents)
	}
	return fmt.Append(nil, texts), nil
}

func main() {
	model := oarlock.NewModel(&bank{Accounts: map[secret]account{"a": {Owner: "a", Last: payment{net.IPv6loopback, 5}}}}, apply)
	model.Query = show
	serve(model.New())
}

// Command ledger is an application that compiles against 0.2.0 and every later version. It has the habits that
// 0.2.0 tolerated: narrow numbers, and a command that changes the state before it is refused.
//
// Usage: ledger node CONFIG ID
package main

import (
	"encoding/json"
	"fmt"

	"github.com/oarlock/oarlock"
)

type ledger struct {
	Balances map[string]int8
	Volume   uint16
	Rate     float32
	Attempts int
}

type command struct {
	Op      string
	Account string
	Amount  int8
	Weight  uint16
	Rate    float32
}

func apply(l *ledger, _ oarlock.Entry, c command) (int8, error) {
	if c.Op == "nothing" {
		return 0, nil
	}
	l.Attempts++
	switch c.Op {
	case "add":
		l.Balances[c.Account] += c.Amount
		l.Volume += c.Weight
		l.Rate += c.Rate
	case "take":
		if l.Balances[c.Account] < c.Amount {
			return 0, fmt.Errorf("%s has only %d, not %d", c.Account, l.Balances[c.Account], c.Amount)
		}
		l.Balances[c.Account] -= c.Amount
	default:
		return 0, fmt.Errorf("no operation %q", c.Op)
	}
	return l.Balances[c.Account], nil
}

func main() {
	model := oarlock.NewModel(&ledger{Balances: map[string]int8{}}, apply)
	model.Query = func(l *ledger, _ []byte) ([]byte, error) { return json.Marshal(l) }
	serve(model.New())
}

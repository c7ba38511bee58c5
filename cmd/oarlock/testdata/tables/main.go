// Command tables is a ledger with tables. It compiles against 0.8.0 and every later version.
//
// Usage: tables node CONFIG ID
package main

import (
	"fmt"

	"github.com/oarlock/oarlock"
)

type ledger struct {
	Accounts oarlock.Table[string, account]
	Deposits oarlock.Table[deposit, float32]
	Attempts int
}

type account struct {
	Balance int
	Weights []uint16
}

type deposit struct {
	Account string
	Number  int
}

type command struct {
	Op      string
	Account string
	Amount  int8
	Weight  uint16
	Rate    float32
}

func apply(l *ledger, _ oarlock.Entry, c command) (int, error) {
	if c.Op == "nothing" {
		return 0, nil
	}
	l.Attempts++
	a, _ := l.Accounts.Get(c.Account)
	switch c.Op {
	case "add":
		a.Balance += int(c.Amount)
		a.Weights = append(a.Weights[len(a.Weights)/4:], c.Weight)
		l.Deposits.Put(deposit{c.Account, l.Attempts}, c.Rate)
	case "take":
		l.deleteOldestDeposit(c.Account) // This stays after the refusal.
		if a.Balance < int(c.Amount) {
			l.Accounts.Delete(c.Account)
			return 0, fmt.Errorf("%s had only %d, and is closed", c.Account, a.Balance)
		}
		a.Balance -= int(c.Amount)
	default:
		return 0, fmt.Errorf("no operation %q", c.Op)
	}
	l.Accounts.Put(c.Account, a)
	return a.Balance + l.Deposits.Len(), nil
}

func (l *ledger) deleteOldestDeposit(name string) {
	for key := range l.Deposits.From(deposit{Account: name}) {
		if key.Account == name {
			l.Deposits.Delete(key)
		}
		return
	}
}

// applyV2 belongs to the second release, which a test makes by edits.
func applyV2(l *ledger, e oarlock.Entry, c command) (int, error) {
	// The second release writes its table here.
	return apply(l, e, c)
}

func show(l *ledger, _ []byte) (text []byte, _ error) {
	for name, a := range l.Accounts.All() {
		text = fmt.Appendln(text, name, a)
	}
	for key, rate := range l.Deposits.All() {
		text = fmt.Appendln(text, key, rate)
	}
	return fmt.Append(text, l.Attempts), nil
}

func main() {
	model := oarlock.NewModel(&ledger{}, apply)
	model.Query = show
	serve(model.New())
}

package edits

import (
	"errors"
	"maps"
	"slices"

	"github.com/oarlock/oarlock"
)

// All releases of a bank have the same code, which reads both indexes. They differ in what they declare.
type bankRelease struct{ atomic, keepsByOwner, keepsByBalance bool }

type bank struct {
	Accounts oarlock.Table[int, account]
	Attempts int
}

type account struct {
	Owner   string
	Balance int
}

var (
	byOwner   = oarlock.NewIndex(func(_ int, a account) []string { return []string{a.Owner} })
	byBalance = oarlock.NewIndex(func(_ int, a account) []int { return []int{a.Balance} })
)

// A payment gives the receiving account a new owner. It closes the paying account if that ends empty.
type payment struct {
	From, To, Amount int
	Owner            string
}

// A receipt has the accounts of the payment's owner, and all accounts from the richest to the poorest.
type receipt struct{ Owned, Ranking []int }

const overdraftMax = 5

var errOverdrawn = errors.New("the account is overdrawn")

// pay refuses a payment only after it has changed the state.
func (b *bank) pay(_ oarlock.Entry, p payment) (r receipt, _ error) {
	b.Attempts++
	payer, _ := b.Accounts.Get(p.From)
	payer.Balance -= p.Amount
	b.Accounts.Put(p.From, payer)
	if payer.Balance < -overdraftMax {
		return r, errOverdrawn
	}
	if payer.Balance == 0 {
		b.Accounts.Delete(p.From)
	}
	payee, _ := b.Accounts.Get(p.To)
	b.Accounts.Put(p.To, account{p.Owner, payee.Balance + p.Amount})
	for _, id := range byBalance.Of(&b.Accounts).Backward().All() {
		r.Ranking = append(r.Ranking, id)
	}
	r.Owned = slices.Collect(byOwner.Find(&b.Accounts, p.Owner))
	return r, nil
}

// books is the state of a bank as plain values.
type books struct {
	Accounts map[int]account
	Attempts int
}

// after is the oracle for pay. It undoes nothing.
func (b books) after(p payment) (next books, r receipt, err error) {
	next = books{maps.Clone(b.Accounts), b.Attempts + 1}
	payer := account{b.Accounts[p.From].Owner, b.Accounts[p.From].Balance - p.Amount}
	next.Accounts[p.From] = payer
	if payer.Balance < -overdraftMax {
		return next, r, errOverdrawn
	}
	if payer.Balance == 0 {
		delete(next.Accounts, p.From)
	}
	next.Accounts[p.To] = account{p.Owner, next.Accounts[p.To].Balance + p.Amount}
	r.Ranking = slices.Sorted(maps.Keys(next.Accounts))
	for _, id := range r.Ranking {
		if next.Accounts[id].Owner == p.Owner {
			r.Owned = append(r.Owned, id)
		}
	}
	slices.SortStableFunc(r.Ranking, func(a, b int) int { return next.Accounts[a].Balance - next.Accounts[b].Balance })
	slices.Reverse(r.Ranking)
	return next, r, nil
}

func (r bankRelease) model() (*oarlock.Model[*bank, payment, receipt], *oarlock.Query[bool, books]) {
	empty := new(bank)
	switch {
	case r.keepsByOwner && r.keepsByBalance:
		empty.Accounts = oarlock.Indexed(byOwner, byBalance)
	case r.keepsByOwner:
		empty.Accounts = oarlock.Indexed(byOwner)
	case r.keepsByBalance:
		empty.Accounts = oarlock.Indexed(byBalance)
	}
	model := oarlock.NewModel(empty, (*bank).pay).Errors(errOverdrawn)
	if r.atomic {
		model.Atomic()
	} else {
		model.NotAtomic()
	}
	return model, oarlock.NewQuery(model, "books", func(b *bank, _ bool) (books, error) {
		return books{maps.Collect(b.Accounts.All()), b.Attempts}, nil
	})
}

var bankCalls, bankBooks = bankRelease{}.model()

package guide

import (
	"errors"

	"github.com/oarlock/oarlock"
)

type (
	account struct {
		Cents    uint64
		Receipts oarlock.Table[string, receipt] // by the id of the payment
	}
	payment struct {
		ID    string
		Cents uint64
	}
	receipt struct {
		Payment payment
		Paid    bool
	}
)

func pay(a *account, _ oarlock.Entry, p payment) (receipt, error) {
	if first, repeated := a.Receipts.Get(p.ID); repeated {
		if first.Payment != p {
			return receipt{}, errors.New("the id belongs to another payment")
		}
		return first, nil
	}
	r := receipt{Payment: p, Paid: p.Cents <= a.Cents}
	if r.Paid {
		a.Cents -= p.Cents
	}
	a.Receipts.Put(p.ID, r)
	return r, nil
}

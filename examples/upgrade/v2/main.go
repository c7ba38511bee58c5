// Command v2 is version 2 of the bank. It counts cents, has a savings account, and records who has deposited last.
package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/examples/internal/bankcli"
)

type bank struct {
	Balance int64
	Savings int64  // a new field
	Payer   string // another one: who has made the latest deposit, if that is known
}

type command struct {
	Deposit  int64  // in euros, as in version 1, so that old clients keep working
	Payer    string // a new field of the deposit; old entries and old clients lack it
	Transfer int64  // a new command: moves cents to the savings account
}

// applyV1 runs until every server has version 2, and whenever an old entry is replayed. It writes no new field.
func applyV1(b *bank, _ oarlock.Entry, c command) (int64, error) {
	b.Balance += c.Deposit
	return b.Balance, nil
}

// toCents runs once, at the same entry on every server.
func toCents(b *bank, _ oarlock.Entry) error {
	b.Balance *= 100
	return nil
}

func applyV2(b *bank, _ oarlock.Entry, c command) (int64, error) {
	if c.Transfer > b.Balance {
		return 0, fmt.Errorf("the balance is only %d cents", b.Balance)
	}
	b.Balance += 100*c.Deposit - c.Transfer
	b.Savings += c.Transfer
	if c.Deposit != 0 {
		b.Payer = c.Payer
	}
	return b.Balance, nil
}

var model = oarlock.NewModel(&bank{}, applyV1).Named("bank").
	ShowInactiveFields().Version(2, toCents, applyV2)

// deposit works during the rollout too. If the command was not executed, it is safe to send another.
func deposit(ctx context.Context, c *client.Client, euros int64, payer string) error {
	_, err := model.Propose(ctx, c, command{Deposit: euros, Payer: payer})
	if errors.Is(err, oarlock.ErrRejected) && oarlock.NotApplied(err) { // Payer is not active yet.
		_, err = model.Propose(ctx, c, command{Deposit: euros})
	}
	return err
}

func main() {
	model.Query = func(b *bank, _ []byte) ([]byte, error) {
		return fmt.Appendf(nil, "balance %d, savings %d", b.Balance, b.Savings), nil
	}
	bankcli.Main(model.New(), func(ctx context.Context, c *client.Client, operation string) error {
		switch operation {
		case "deposit":
			return deposit(ctx, c, 1, "ada")
		case "transfer":
			_, err := model.Propose(ctx, c, command{Transfer: 25})
			return err
		}
		return fmt.Errorf("unknown operation %q", operation)
	})
}

// Command v2 is version 2 of the bank. It counts cents, and has a savings account.
package main

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/examples/internal/bankcli"
)

type bank struct {
	Balance int64
	Savings int64 // a new field
}

type command struct {
	Deposit  int64 // in euros, as in version 1, so that old clients keep working
	Transfer int64 // a new command: moves cents to the savings account
}

// applyV1 runs until every server has version 2, and whenever an old entry is replayed.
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
	return b.Balance, nil
}

var model = oarlock.NewModel(&bank{}, applyV1).Named("bank").Strict().Version(2, toCents, applyV2)

func main() {
	model.Query = func(b *bank, _ []byte) ([]byte, error) {
		return fmt.Appendf(nil, "balance %d, savings %d", b.Balance, b.Savings), nil
	}
	bankcli.Main(model.New(), func(ctx context.Context, c *client.Client, operation string) error {
		chosen, ok := map[string]command{"deposit": {Deposit: 1}, "transfer": {Transfer: 25}}[operation]
		if !ok {
			return fmt.Errorf("unknown operation %q", operation)
		}
		_, err := model.Propose(ctx, c, chosen)
		return err
	})
}

// Command v1 is version 1 of a bank. It counts whole euros.
package main

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/examples/internal/bankcli"
)

type bank struct{ Balance int64 }

type command struct{ Deposit int64 }

func apply(b *bank, _ oarlock.Entry, c command) (int64, error) {
	b.Balance += c.Deposit
	return b.Balance, nil
}

var model = oarlock.NewModel(&bank{}, apply).Named("bank")

func main() {
	model.Query = func(b *bank, _ []byte) ([]byte, error) { return fmt.Appendf(nil, "balance %d", b.Balance), nil }
	bankcli.Main(model.New(), func(ctx context.Context, c *client.Client, operation string) error {
		if operation != "deposit" {
			return fmt.Errorf("unknown operation %q", operation)
		}
		_, err := model.Propose(ctx, c, command{Deposit: 1})
		return err
	})
}

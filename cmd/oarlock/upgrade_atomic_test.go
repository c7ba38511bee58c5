package main

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestReleaseServesAGroupWhoseOtherServersHaveIndexes(t *testing.T) {
	slowtest.Mark(t)
	app := ledgerWithTables(t, release080)
	app.current = buildModel(t, ".", "tables", "indexed", map[string]string{
		"type command struct": "var byAccount = oarlock.NewIndex(func(d deposit, _ float32) []string { return []string{d.Account} })\n" +
			"type command struct",
		"&ledger{}": "&ledger{Deposits: oarlock.Indexed(byAccount)}",
		"l.Deposits.From(deposit{Account: name})": "byAccount.Find(&l.Deposits, name)",
	})
	app.upgradeAndDowngrade(t)
}

func TestReleaseStopsWhileItsGroupIsAtomic(t *testing.T) {
	slowtest.Mark(t)
	app := ledgerWithTables(t, release080)
	atomic := buildModel(t, ".", "tables", "atomic", map[string]string{
		"model.Query = show": "model.Atomic().Query = show",
	})
	c, _ := app.startWithOracle(t)
	before, err := c.group(c.leader())
	require.NoError(t, err)
	awaitItems := func(added int) {
		for _, m := range c.conf.Members {
			eventually(t, "the schema is active", func() error {
				g, err := c.group(m.ID)
				if err == nil && g.Upgrade.SchemaItems != before.Upgrade.SchemaItems+added {
					err = fmt.Errorf("%+v", g.Upgrade)
				}
				return err
			})
		}
	}

	c.restartAs(atomic, 1, 2)
	c.runUnderEachLeader() // The oracle undoes nothing, and neither may these servers yet.
	c.restartAs(atomic, 3)
	awaitItems(1)
	require.Zero(t, c.nodes[3].terminate())
	require.NotZero(t, c.startWith(3, exec.Command(app.old, "node", c.path, "3")).awaitExit())
	require.Contains(t, c.nodes[3].log.String(), "state.oarlock:atomic")

	// The way back leads through a current program without Atomic.
	c.startAs(app.current, 3)
	c.restartAs(app.current, 1, 2)
	awaitItems(0)
	oarlock(t, "snapshot", c.path).succeeds(t)
	c.restartAs(app.old, 1, 2, 3)
	c.runUnderEachLeader()
	oarlock(t, "verify", c.path).succeeds(t)
}

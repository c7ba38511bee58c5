//go:build linux && world

package main

import (
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/test/world"
)

// TestWholeProductKeepsItsPromises is here because no other package can call the command. scripts/world.sh runs it.
func TestWholeProductKeepsItsPromises(t *testing.T) {
	stdout, stderr, dataOut = world.Output{}, world.Output{}, world.Output{}
	collectTimeouts(t, newRoot(), world.DefaultTimeouts)
	world.Test(t, execute)
}

// collectTimeouts records the default of --timeout for a command and its subcommands.
func collectTimeouts(t *testing.T, c *cobra.Command, timeouts map[string]time.Duration) {
	if flag := c.Flags().Lookup("timeout"); flag != nil && flag.DefValue != "" {
		timeout, err := time.ParseDuration(flag.DefValue)
		require.NoError(t, err)
		timeouts[c.CommandPath()] = timeout
	}
	for _, sub := range c.Commands() {
		collectTimeouts(t, sub, timeouts)
	}
}

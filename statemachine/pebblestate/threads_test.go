package pebblestate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/threadtest"
	"github.com/oarlock/oarlock/statemachine"
)

func TestTransactionsAreNotLockedToAThread(t *testing.T) {
	type embedding struct{ *Machine }
	for _, m := range []statemachine.Durable{&Machine{}, embedding{&Machine{}}} {
		unpin := apply.PinThread(m)
		locked := threadtest.Locked()
		unpin()
		require.False(t, locked, "%T", m)
	}
}

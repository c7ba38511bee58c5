//go:build linux && world

package main

import (
	"testing"

	"github.com/oarlock/oarlock/test/world"
	"github.com/oarlock/oarlock/test/world/virtual"
)

// TestWholeProductKeepsItsPromises is here because no other package can call the command. scripts/world.sh runs it.
func TestWholeProductKeepsItsPromises(t *testing.T) {
	stdout, stderr, dataOut = virtual.Output{}, virtual.Output{}, virtual.Output{}
	world.Test(t, execute)
}

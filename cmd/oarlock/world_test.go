//go:build linux && world

package main

import (
	"testing"

	"github.com/oarlock/oarlock/test/world"
)

// TestWholeProductKeepsItsPromises is here because no other package can call the command. scripts/world.sh runs it.
func TestWholeProductKeepsItsPromises(t *testing.T) {
	stdout, stderr, dataOut = world.Output{}, world.Output{}, world.Output{}
	world.Test(t, execute)
}

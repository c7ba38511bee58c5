// Package slowtest marks the tests that `make test` leaves to `make test-all`.
package slowtest

import (
	"os"
	"testing"
)

// Mark skips the test if it runs with -short. Call it in the test function itself, where scripts/test-phase.sh looks for it.
//
// If OARLOCK_SLOW_TESTS is set, the test runs all the same. The race detector uses that: it needs every test, but only the
// short form of each.
func Mark(t testing.TB) {
	t.Helper()
	if testing.Short() && os.Getenv("OARLOCK_SLOW_TESTS") == "" {
		t.Skip("slow: make test-all runs it")
	}
}

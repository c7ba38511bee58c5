package testcluster

import (
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// Seed returns and prints the seed of a randomized test: the value of OARLOCK_SEED, or 1 if that is not set. `make long` tries
// new seeds.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := uint64(1)
	if text := os.Getenv("OARLOCK_SEED"); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "OARLOCK_SEED")
	}
	t.Logf("OARLOCK_SEED=%d", seed)
	return seed
}

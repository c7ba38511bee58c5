package testcluster

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// Seed returns and prints the seed of a randomized test: the value of OARLOCK_SEED, or a random seed if that is not set.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := 1 + rand.Uint64N(1<<48)
	if text := os.Getenv("OARLOCK_SEED"); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "OARLOCK_SEED")
	}
	t.Logf("OARLOCK_SEED=%d", seed)
	return seed
}

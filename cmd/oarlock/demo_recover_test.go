package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDemoRecoversFromOneOfThreeDisks(t *testing.T) {
	t.Parallel()
	out := oarlock(t, "demo", "recover", "--keys", "500", "--writers", "8", "--dir", t.TempDir()).succeeds(t)
	require.Regexp(t, `(?s)backup of everything.*SIGKILL server \d and delete its data.*SIGKILL.*up to its last entry`, out)
	require.Regexp(t, `read back everything that was acknowledged: [\d,]+ keys, 0 missing or wrong`, out)
	require.Regexp(t, `acknowledged before the backup: [\d,]+ keys, 0 missing or wrong`, out)
	require.Regexp(t, `(?s) 20 keys were deleted.*the state at entry \d+: [\d,]+ keys, 0 missing or wrong`, out)
}

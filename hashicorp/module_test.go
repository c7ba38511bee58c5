package hashicorp_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// go get ignores the replacement in go.mod. A real version there is older than this module, and users would get it.
func TestModuleSelectsNoVersionOfOarlock(t *testing.T) {
	t.Parallel()
	content, err := os.ReadFile("go.mod")
	require.NoError(t, err)
	require.Contains(t, string(content), "\tgithub.com/oarlock/oarlock v0.0.0-00010101000000-000000000000\n")
}

package hashicorp_test

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// go get ignores the replacement in go.mod, and needs a version that the repository has.
func TestModuleRequiresAnExistingCommitOfOarlock(t *testing.T) {
	t.Parallel()
	content, err := os.ReadFile("go.mod")
	require.NoError(t, err)
	version := regexp.MustCompile(`github.com/oarlock/oarlock v0\.0\.0-(\d{14})-([0-9a-f]{12})\n`).FindStringSubmatch(string(content))
	require.NotNil(t, version)
	show := exec.Command("git", "show", "--no-patch", "--format=%cd", "--date=format-local:%Y%m%d%H%M%S", version[2])
	show.Env = append(os.Environ(), "TZ=UTC")
	out, err := show.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Equal(t, version[1], strings.TrimSpace(string(out)), "the version must have the time of its commit")
}

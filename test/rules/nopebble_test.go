package rules

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// Pebble's engine depends on cockroachdb/swiss, which refuses to compile with a Go release that it does not know. The
// tag nopebble must remove both from every front end. Only Pebble's file system interface stays
// (design/storage.md#without-pebble).
func TestBuildTagNopebbleLeavesOutThePebbleEngine(t *testing.T) {
	const pebble = "github.com/cockroachdb/pebble/v2"
	allowed := []string{pebble + "/vfs", pebble + "/internal/invariants", pebble + "/internal/buildtags"}
	enginePackages := func(tags string) []string {
		list := exec.Command("go", "list", "-tags="+tags, "-deps", ".", "./slim", "./config", "./capi", "./cmd/oarlock")
		list.Dir, list.Stderr = moduleRoot(t), os.Stderr
		output, err := list.Output()
		require.NoError(t, err)
		return slices.DeleteFunc(strings.Fields(string(output)), func(path string) bool {
			isEngine := strings.HasPrefix(path, pebble) || strings.HasPrefix(path, "github.com/cockroachdb/swiss")
			return !isEngine || slices.Contains(allowed, path)
		})
	}
	require.Contains(t, enginePackages(""), pebble)
	require.Empty(t, enginePackages("nopebble"))
}

// No other test compiles the files that the tag selects.
func TestCommandCompilesWithTheBuildTagNopebble(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	build := exec.Command("go", "build", "-tags=nopebble", ".", "./config", "./cmd/oarlock")
	build.Dir = moduleRoot(t)
	output, err := build.CombinedOutput()
	require.NoError(t, err, "%s", output)
}

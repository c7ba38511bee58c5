package edits

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

var (
	seriesCount = flag.Int("edits.series", 4, "number of series of programs")
	rollouts    = flag.Int("edits.rollouts", 2, "number of clusters for each series")
)

func TestEditsOfAModelKeepItsPast(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles programs")
	}
	file := filepath.Join(t.ArtifactDir(), "generated_test.go")
	require.NoError(t, os.WriteFile(file, []byte(Source(testcluster.Seed(t), *seriesCount, *rollouts)), 0o600))
	out, err := exec.CommandContext(t.Context(), "go", "test", "-count=1", "-vet=off", file).CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
}

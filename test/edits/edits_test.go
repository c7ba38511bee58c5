package edits

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/test/edits/internal/series"
)

var (
	seriesCount = flag.Int("edits.series", 4, "number of series of programs")
	rollouts    = flag.Int("edits.rollouts", 2, "number of clusters for each series")
)

func TestEditsOfAModelKeepItsPast(t *testing.T) {
	slowtest.Mark(t)
	runGenerated(t, series.Source(testcluster.Seed(t), *seriesCount, *rollouts, series.InState))
}

// runGenerated compiles the programs in a copy of their package, because a file outside the module cannot import it.
func runGenerated(t *testing.T, sources ...string) {
	dir := t.ArtifactDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("internal/series")))
	for i, source := range sources {
		require.NoError(t, os.WriteFile(filepath.Join(dir, fmt.Sprintf("generated%d_test.go", i)), []byte(source), 0o600))
	}
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	out, err := exec.CommandContext(t.Context(), "go", append([]string{"test", "-count=1", "-vet=off"}, files...)...).CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
}

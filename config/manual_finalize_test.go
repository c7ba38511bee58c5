package config

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestManualFinalizeIsRefusedOnlyWhereAnOperatorHasSetIt(t *testing.T) {
	file := func(lines string) []byte { return append([]byte("[upgrade]\n"+lines), withTiming()...) }
	const line = "manual_finalize = true\n"
	_, err := Parse("cluster.toml", file(line))
	require.ErrorContains(t, err, "cluster.toml:2: upgrade.manual_finalize")
	require.ErrorContains(t, err, "`oarlock upgrade hold`")
	_, _, err = parseSettings("settings.toml", []byte("upgrade."+line))
	require.ErrorContains(t, err, "`oarlock upgrade hold`")
	require.ErrorContains(t, Default().Set(manualFinalize, "true"), "`oarlock upgrade hold`")

	require.NoError(t, Default().Set(manualFinalize, "false"))
	for _, harmless := range []string{"manual_finalize = false\n", mark + line} {
		_, err = Parse("cluster.toml", file(harmless))
		require.NoError(t, err)
	}
	dataDir := t.TempDir()
	path := filepath.Join(dataDir, "cluster.toml")
	require.NoError(t, os.WriteFile(path, file(line), 0o600))
	_, err = Load(path)
	require.ErrorContains(t, err, "`oarlock upgrade hold`")
	require.NoError(t, os.Mkdir(filepath.Join(dataDir, "log"), 0o700))
	c, err := Load(path)
	require.NoError(t, err)
	require.False(t, c.keepsLevel)
}

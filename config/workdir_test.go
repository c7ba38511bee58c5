package config_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
)

// loadRelative writes a configuration into a new working directory, and loads it by its relative name.
func loadRelative(t *testing.T) (c *config.Config, folder string) {
	folder, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	t.Chdir(folder)
	c, err = config.Generate(1, "data", 4501)
	require.NoError(t, err)
	require.NoError(t, c.Write("cluster.toml"))
	c, err = config.Load("cluster.toml")
	require.NoError(t, err)
	return c, folder
}

func dirOfServer(t *testing.T, c *config.Config) string {
	spec, err := c.InternalSpec(1)
	require.NoError(t, err)
	return string(spec.Self.Dir)
}

func TestServerGetsAbsolutePathsAndTheFileKeepsRelativeOnes(t *testing.T) {
	c, folder := loadRelative(t)
	data := filepath.Join("data", "1")
	require.Equal(t, filepath.Join(folder, data), dirOfServer(t, c))
	require.Equal(t, data, c.DataDir(c.Members[0]))

	t.Chdir(t.TempDir())
	require.Equal(t, filepath.Join(folder, data), dirOfServer(t, c))
	require.NoError(t, c.AddMember(config.Member{ID: 2, Address: "127.0.0.1:4502", Data: "other"}))
	written, err := config.Load(filepath.Join(folder, "cluster.toml"))
	require.NoError(t, err)
	require.Equal(t, []string{data, "other"}, []string{written.Members[0].Data, written.Members[1].Data})
	require.Equal(t, "cluster.toml", c.Path())
}

func TestDataThatExistsOnlyInTheNewWorkingDirectoryIsStillFound(t *testing.T) {
	c, folder := loadRelative(t)
	require.NoError(t, os.MkdirAll(filepath.Join("later", "data", "1"), 0o700))
	t.Chdir("later")
	require.Equal(t, filepath.Join(folder, "later", "data", "1"), dirOfServer(t, c))
}

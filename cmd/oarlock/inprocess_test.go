package main

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// captureOutput runs a command inside the test's process and returns its standard output.
func captureOutput(t *testing.T, c *cobra.Command, words ...string) (string, error) {
	t.Helper()
	out, err := os.CreateTemp(t.TempDir(), "")
	require.NoError(t, err)
	before := os.Stdout
	os.Stdout = out
	defer func() { os.Stdout = before }()
	addGlobalFlags(c)
	c.SilenceErrors, c.SilenceUsage = true, true
	c.SetArgs(words)
	ended := c.ExecuteContext(t.Context())
	require.NoError(t, out.Close())
	text, err := os.ReadFile(out.Name())
	require.NoError(t, err)
	return string(text), ended
}

// formatSingleServer writes the configuration file of a single-server cluster and formats the server.
func formatSingleServer(t *testing.T, kind string) *config.Config {
	t.Helper()
	dir := t.TempDir()
	c, err := config.Generate(1, filepath.Join(dir, "data"), testPorts(t, 1))
	require.NoError(t, err)
	c.Log.Kind = kind
	require.NoError(t, c.Write(filepath.Join(dir, "cluster.toml")))
	require.NoError(t, c.Format(1))
	return c
}

// withServer runs a server on the given data directory inside the test's process, until run returns.
func withServer(t *testing.T, c *config.Config, data string, run func(put func(key, value string))) {
	t.Helper()
	c = c.Clone()
	c.Members[0].Data = data
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	cl, err := newClient(c, client.ReadLeader) // the client retries until the server is leader
	require.NoError(t, err)
	defer func() { require.NoError(t, cl.Close()) }()
	run(func(key, value string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := cl.Propose(ctx, kv.Put([]byte(key), []byte(value)))
		require.NoError(t, err)
	})
}

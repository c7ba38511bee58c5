//go:build unix

package oarlock_test

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// A deployment renames the folder of a running server, and prepares the next release under the old name.
func TestServerKeepsItsFilesWhenItsFolderIsRenamed(t *testing.T) {
	slowtest.Mark(t)
	for _, kind := range []string{"segments", "pebble"} {
		t.Run(kind, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			next := filepath.Join(t.TempDir(), "next")
			require.NoError(t, os.Mkdir(next, 0o700))
			t.Chdir(next)
			c, err := config.Generate(1, "data", 4501)
			require.NoError(t, err)
			c.Members[0].Address = freeAddress(t)
			for key, value := range map[string]string{"log.kind": kind, "log.segment_bytes": "1 MiB", "log.memtable_bytes": "1 MiB"} {
				require.NoError(t, c.Set(key, value))
			}
			require.NoError(t, c.Format(1))
			saved, value := archive.Directory("saved"), bytes.Repeat([]byte("x"), 400_000)

			serveFromDisk(t, c, func(cl *client.Client) {
				require.NoError(t, os.Rename(next, next+".current"))
				require.NoError(t, os.Mkdir(next, 0o700))
				for key := range byte(16) {
					_, err := cl.Propose(ctx, kv.Put([]byte{key}, value))
					require.NoError(t, err)
				}
				require.NoError(t, saved.Put(ctx, "object", strings.NewReader("text"), 4))
			})
			serveFromDisk(t, c, func(cl *client.Client) {
				answer, err := cl.Query(ctx, kv.Get([]byte{15}))
				require.NoError(t, err)
				require.True(t, bytes.Contains(answer, value))
			})
			require.FileExists(t, "saved/object")
			require.NoError(t, os.Remove(next), "the new folder stays empty")
		})
	}
}

func serveFromDisk(t *testing.T, c *config.Config, use func(*client.Client)) {
	machine, err := diskkv.Open("state", pebblestate.Options{CacheBytes: 1 << 20, Share: 16})
	require.NoError(t, err)
	defer func() { require.NoError(t, machine.Close()) }()
	s, err := c.OpenServer(1, machine, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	cl, err := client.New(client.Options{Cluster: c.Cluster, Addresses: c.ClientAddresses()})
	require.NoError(t, err)
	defer func() { require.NoError(t, cl.Close()) }()
	use(cl)
}

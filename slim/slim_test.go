package slim

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

var testCluster = raft.ClusterID{1}

// startCluster starts all members, and returns them with a client of the cluster.
func startCluster(t *testing.T, dir string, members []raft.Member) (servers []*Server, c *client.Client) {
	t.Helper()
	var addresses []string
	for _, m := range members {
		listener, err := net.Listen("tcp", m.Address)
		require.NoError(t, err)
		s, err := Open(Options{Dir: filepath.Join(dir, fmt.Sprint(m.ID)), Listener: listener, Server: server.Options{
			Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: kv.New(), Founders: members},
		}})
		require.NoError(t, err)
		servers, addresses = append(servers, s), append(addresses, m.Address)
	}
	c, err := client.New(client.Options{Servers: addresses, Cluster: testCluster})
	require.NoError(t, err)
	return servers, c
}

func TestServersReplicateAndKeepDataAcrossRestarts(t *testing.T) {
	dir := t.TempDir()
	var members []raft.Member
	for id := raft.ServerID(1); id <= 3; id++ {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		members = append(members, raft.Member{ID: id, Address: listener.Addr().String()})
		require.NoError(t, listener.Close())
		require.NoError(t, Format(filepath.Join(dir, fmt.Sprint(id)), testCluster, id))
		require.ErrorIs(t, Format(filepath.Join(dir, fmt.Sprint(id)), testCluster, id), persistentlog.ErrFormatted)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for run, closeServer := range []func(*Server) error{(*Server).Close, (*Server).CloseNow, (*Server).Close} {
		servers, c := startCluster(t, dir, members)
		if run == 0 {
			_, err := c.Propose(ctx, kv.Put([]byte("oar"), []byte("lock")))
			require.NoError(t, err)
		}
		answer, err := c.Query(ctx, kv.Get([]byte("oar")))
		require.NoError(t, err)
		require.Contains(t, string(answer), "lock")
		require.NoError(t, c.Close())
		for _, s := range servers {
			require.NoError(t, closeServer(s))
			require.NoError(t, closeServer(s), "a second call must have no effect")
		}
	}
}

func TestDirectoryWithoutAStoreIsRefusedAndTheListenerClosed(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_, err = Open(Options{Dir: t.TempDir(), Listener: listener})
	require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
	require.ErrorIs(t, listener.Close(), net.ErrClosed)
	_, err = Open(Options{Dir: t.TempDir()})
	require.ErrorContains(t, err, "Options.Listener")
}

// A small set of dependencies is the purpose of this package.
func TestSlimLinksNeitherPebbleNorTheConfigParser(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", ".").CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, heavy := range []string{"github.com/cockroachdb/pebble/v2", "github.com/oarlock/oarlock/config", "github.com/pelletier/go-toml/v2"} {
		require.NotContains(t, strings.Split(string(out), "\n"), heavy)
	}
	require.Contains(t, strings.Split(string(out), "\n"), "github.com/oarlock/oarlock/persistentlog/seglog")
}

package config

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// unixSockets is a Network that uses Unix sockets in a directory.
type unixSockets string

func (dir unixSockets) Listen(address string) (net.Listener, error) {
	return net.Listen("unix", filepath.Join(string(dir), address))
}

func (dir unixSockets) Dial(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(string(dir), address))
}

func TestTLSWorksOverACustomNetwork(t *testing.T) {
	t.Parallel()
	c, a, dir := newTestConfig(t, 2), testcluster.NewAuthority(t), t.TempDir()
	c.UseNetwork(unixSockets(dir))
	c.Log.Kind, c.TLS = LogMemory, a.Issue("server", ServerURI(c.Cluster))
	c.Members[0].ClientAddress, c.Members[1].ClientAddress = "127.0.0.1:1", "127.0.0.1:2"
	all, _ := startCluster(t, c)
	for _, s := range all {
		defer s.Close()
	}
	dial, err := c.ClientDial(a.Issue("client", ""))
	require.NoError(t, err)
	cl, err := client.New(client.Options{Addresses: c.ClientAddresses(), Dial: dial})
	require.NoError(t, err)
	defer cl.Close()
	ctx := testcluster.Context(t)
	require.NoError(t, cl.Barrier(ctx))

	require.NoError(t, os.Rename(filepath.Join(dir, "127.0.0.1:1"), filepath.Join(dir, "other:1")))
	_, err = dial(ctx, "other:1")
	require.ErrorContains(t, err, "certificate")
}

func TestToolsRefuseAStoreInTheApplicationsDatabase(t *testing.T) {
	c := newTestConfig(t, 1)
	log := datadir.Dir(c.DataDir(c.Members[0])).Log()
	require.NoError(t, os.MkdirAll(log, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(log, "identity"), []byte("oarlock database\n"), 0o600))
	require.ErrorContains(t, c.Repair(t.Context(), 1), "only the application")
	_, err := OpenStopped(c.DataDir(c.Members[0]), t.TempDir())
	require.ErrorContains(t, err, "only the application")
}

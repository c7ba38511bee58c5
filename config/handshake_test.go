package config

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// awaitEndOfSilentConnection connects, sends nothing, and returns when the server has closed the connection.
func awaitEndOfSilentConnection(address string) error {
	silent, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer silent.Close()
	_, err = io.Copy(io.Discard, silent)
	return err
}

func TestBegunTLSHandshakeOutlivesAYoungerSilentConnection(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for _, port := range []string{"one port", "a port for clients"} {
		t.Run(port, func(t *testing.T) {
			t.Parallel()
			c := newTestConfig(t, 1)
			address := c.Members[0].Address
			if port != "one port" {
				address = testcluster.Address(t)
			}
			checkSlowHandshake(t, c, address)
		})
	}
}

func checkSlowHandshake(t *testing.T, c *Config, address string) {
	ca := testcluster.NewAuthority(t)
	c.Log.Kind, c.Members[0].ClientAddress, c.TLS = LogMemory, address, ca.Issue("server", ServerURI(c.Cluster))
	startCluster(t, c)

	slow, err := ClientTLS(ca.Issue("client", ""))
	require.NoError(t, err)
	slow.VerifyPeerCertificate = func([][]byte, [][]*x509.Certificate) error { return awaitEndOfSilentConnection(address) }
	conn, err := tls.Dial("tcp", address, slow)
	require.NoError(t, err)

	ctx, cancel := context.WithCancelCause(testcluster.Context(t))
	defer cancel(nil)
	var used atomic.Bool
	cl, err := client.New(client.Options{
		Servers: []string{address}, DialTimeout: time.Minute, SilenceMax: time.Minute,
		Dial: func(context.Context, string) (net.Conn, error) {
			if used.Swap(true) {
				cancel(errors.New("the server has closed the connection of the slow handshake"))
				return nil, net.ErrClosed
			}
			return conn, nil
		},
	})
	require.NoError(t, err)
	_, err = cl.Propose(ctx, kv.Put([]byte("k"), []byte("v")))
	require.NoError(t, err, "%v", context.Cause(ctx))
	require.NoError(t, cl.Close())
}

package names

import (
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

const clusterID = "5b1c0c1e-7c55-4f0a-9d55-3a5a0f6b7c11"

// useTLS gives a server a certificate for the host name, and no IP address.
func useTLS(o *oarlock.Options, ca *testcluster.Authority, host string) {
	forHost := func(c *x509.Certificate) { c.DNSNames, c.IPAddresses = []string{host}, nil }
	o.Cluster, o.TLS = clusterID, oarlock.TLS(ca.Issue(o.Address, "oarlock://"+clusterID+"/server", forHost))
}

func TestServersAndClientsReconnectWhileLookupsFail(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"plain", "tls"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			ctx, host := testcluster.Context(t), kind+".test"
			c, ca := testcluster.New[*oarlock.Node](t), testcluster.NewAuthority(t)
			members := []raft.Member{{ID: 1, Address: at(host, c.Address(1))}, {ID: 2, Address: at(host, c.Address(2))}}
			optionsOf := func(m raft.Member) oarlock.Options {
				o := options(t, c, m.ID, m.Address)
				o.Listen = c.Address(m.ID)
				if kind == "tls" {
					useTLS(&o, ca, host)
					o.ClientAddress = m.Address
				}
				return o
			}
			for _, m := range members {
				c.Add(m.ID)(oarlock.Create(optionsOf(m), members...))
			}
			dial, err := config.ClientDial(config.TLS(optionsOf(members[0]).TLS))
			require.NoError(t, err)
			outside, err := client.New(client.Options{Servers: []string{members[1].Address}, Dial: dial})
			require.NoError(t, err)
			defer outside.Close()
			require.NoError(t, c.Nodes[1].WaitReady(ctx))
			_, err = outside.ServerStatus(ctx, members[1].Address)
			require.NoError(t, err)

			failLookups(t, host)
			c.Stop(2)
			testcluster.Wait(t, "server 1 loses its peer", func() bool { return !isConnected(c.Nodes[1].Server()) })
			c.Add(2)(oarlock.Start(optionsOf(members[1])))
			testcluster.Wait(t, "server 1 reconnects", func() bool { return isConnected(c.Nodes[1].Server()) })
			_, err = outside.ServerStatus(ctx, members[1].Address)
			require.NoError(t, err)
		})
	}
}

func isConnected(s *server.Server) bool {
	peers := s.Status().Transport.Peers
	return len(peers) > 0 && peers[0].Connected
}

package config

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestPeerPortAcceptsOnlyServersOfTheCluster(t *testing.T) {
	c, err := Generate(3, "data", 7101)
	require.NoError(t, err)
	uri := ServerURI(c.Cluster)
	ca := testcluster.NewAuthority(t)
	ca.Issue("1", uri)
	ca.Issue("2", uri)
	client := ca.Issue("client", "")
	foreign := ca.Issue("foreign", "oarlock://0102/server")
	c.TLS = ca.Files("{id}")

	accept, _, clients, err := c.ServerTLS(c.Members[0])
	require.NoError(t, err)
	_, dial, _, err := c.ServerTLS(c.Members[1])
	require.NoError(t, err)

	accepted, called := testcluster.Handshake(t, accept, dial)
	require.NoError(t, accepted)
	require.NoError(t, called)

	asClient, err := ClientTLS(client)
	require.NoError(t, err)
	accepted, called = testcluster.Handshake(t, clients, asClient)
	require.NoError(t, accepted)
	require.NoError(t, called)

	accepted, called = testcluster.Handshake(t, accept, asClient)
	require.ErrorContains(t, accepted, "is not for a server of this cluster", "a client's certificate at the servers' door")
	require.Error(t, called)

	asForeign, err := ClientTLS(foreign)
	require.NoError(t, err)
	accepted, _ = testcluster.Handshake(t, accept, asForeign)
	require.ErrorContains(t, accepted, "is not for a server of this cluster", "a server of another cluster")

	pretended, err := tls.LoadX509KeyPair(client.Certificate, client.Key)
	require.NoError(t, err)
	_, called = testcluster.Handshake(t, &tls.Config{Certificates: []tls.Certificate{pretended}}, dial)
	require.ErrorContains(t, called, "is not for a server of this cluster", "a client that answers at a server's address")

	otherCluster := testcluster.NewAuthority(t).Issue("9", uri)
	asOtherCluster, err := ClientTLS(otherCluster)
	require.NoError(t, err)
	asOtherCluster.RootCAs = dial.RootCAs
	accepted, _ = testcluster.Handshake(t, accept, asOtherCluster)
	require.Error(t, accepted, "signed by another authority")

	nobody := &tls.Config{RootCAs: dial.RootCAs}
	accepted, _ = testcluster.Handshake(t, clients, nobody)
	require.Error(t, accepted, "a client without a certificate")
}

func TestErrorNamesTheUnusableTLSFile(t *testing.T) {
	c, err := Generate(1, "data", 7101)
	require.NoError(t, err)
	accept, dial, clients, err := c.ServerTLS(c.Members[0])
	require.NoError(t, err)
	require.Nil(t, accept)
	require.Nil(t, dial)
	require.Nil(t, clients)

	ca := testcluster.NewAuthority(t)
	c.TLS = ca.Issue("client", "")
	_, _, _, err = c.ServerTLS(c.Members[0])
	require.ErrorContains(t, err, "client.crt: the certificate of \"client\" is not for a server of this cluster: it lacks the URI oarlock://")

	c.TLS.Authorities = c.TLS.Key
	_, _, _, err = c.ServerTLS(c.Members[0])
	require.ErrorContains(t, err, "contains no certificate in PEM format")

	c.TLS.Key = filepath.Join(ca.Dir, "none.key")
	_, _, _, err = c.ServerTLS(c.Members[0])
	require.ErrorContains(t, err, "none.key")
}

func TestCertificateMustCoverEveryHostThatOthersDial(t *testing.T) {
	c, err := Generate(2, "data", 7101)
	require.NoError(t, err)
	peerHost := certs.Host{Name: "127.0.0.1", Key: "member.1.address", UsedBy: "other servers"}
	require.Equal(t, certs.Owner{Cluster: c.Cluster, Hosts: []certs.Host{peerHost}}, c.certificateOwner(c.Members[0]))
	c.Members[0].ClientAddress = "0.0.0.0:7110"
	require.Equal(t, []certs.Host{peerHost}, c.certificateOwner(c.Members[0]).Hosts, "nobody dials a wildcard")
	c.Members[0].ClientAddress = "db.example:7110"
	require.Equal(t, []certs.Host{peerHost, {Name: "db.example", Key: "member.1.client_address", UsedBy: "clients"}},
		c.certificateOwner(c.Members[0]).Hosts)
	require.ErrorContains(t, c.certificateOwner(c.Members[1]).NoClients, "member.2.client_address: is missing, although other members have one")
}

func TestServerStartsWithAnExpiredCertificateAndUsesTheRenewedOne(t *testing.T) {
	c, a := newTestConfig(t, 1), testcluster.NewAuthority(t)
	expired := func(cert *x509.Certificate) { cert.NotAfter = time.Now().Add(-time.Minute) }
	c.TLS, c.Log.Kind = a.Issue("server", ServerURI(c.Cluster), expired), LogMemory
	c.Members[0].ClientAddress = testcluster.Address(t)
	events := server.NewSubscription(1000)
	running, err := c.OpenServerWith(1, kv.New(), nil, func(o *server.Options) { o.Subscription = events })
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, running.Close()) })
	for e := range events.Events() {
		if e.Kind == server.EventProblem {
			require.ErrorContains(t, e.Err, "has expired")
			break
		}
	}
	a.Issue("server", ServerURI(c.Cluster))
	running.CheckCertificates()
	dial, err := ClientDial(c.TLS)
	require.NoError(t, err)
	for _, address := range []string{c.Members[0].Address, c.Members[0].ClientAddress} {
		conn, err := dial(t.Context(), address)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}
}

func TestUnreadableTLSFileIsAConfigurationError(t *testing.T) {
	c := newTestConfig(t, 1)
	c.TLS = testcluster.NewAuthority(t).Issue("server", ServerURI(c.Cluster))
	require.NoError(t, os.Remove(c.TLS.Key))
	_, _, _, err := c.ServerTLS(c.Members[0])
	var invalid *Error
	require.ErrorAs(t, err, &invalid)
	require.Equal(t, "tls.certificate", invalid.Key)
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = ClientDial(c.TLS)
	require.ErrorContains(t, err, c.TLS.Key)
	_, err = ClientDial(TLS{Certificate: "c.pem"})
	require.ErrorContains(t, err, "specify all three")
	dial, err := ClientDial(TLS{})
	require.NoError(t, err)
	require.Nil(t, dial)
}

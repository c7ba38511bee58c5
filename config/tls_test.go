package config

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/certs"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// authority is a certificate authority that writes the certificates it signs into a directory.
type authority struct {
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	// expired makes sign issue certificates that have already expired.
	expired bool
}

func newAuthority(t *testing.T, name string) *authority {
	t.Helper()
	a := &authority{dir: t.TempDir()}
	a.sign(t, name, "")
	return a
}

// sign writes name.crt and name.key. The first certificate becomes the authority's own.
func (a *authority) sign(t *testing.T, name, uri string) TLS {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	cert := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if a.expired {
		cert.NotAfter = time.Now().Add(-time.Minute)
	}
	if uri != "" {
		parsed, err := url.Parse(uri)
		require.NoError(t, err)
		cert.URIs = []*url.URL{parsed}
	}
	if a.cert == nil {
		cert.IsCA, cert.BasicConstraintsValid, cert.KeyUsage = true, true, x509.KeyUsageCertSign
		a.cert, a.key = cert, key
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, a.cert, &key.PublicKey, a.key)
	require.NoError(t, err)
	secret, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	files := TLS{
		Certificate: filepath.Join(a.dir, name+".crt"), Key: filepath.Join(a.dir, name+".key"),
		Authorities: filepath.Join(a.dir, a.cert.Subject.CommonName+".crt"),
	}
	require.NoError(t, os.WriteFile(files.Certificate, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	require.NoError(t, os.WriteFile(files.Key, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: secret}), 0o600))
	return files
}

// socketPair returns both ends of a TCP connection. A net.Pipe has no buffer, so two sides that send a refusal at the
// same time would block for ever.
func socketPair() (accepted, called net.Conn, err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	defer listener.Close()
	if called, err = net.Dial("tcp", listener.Addr().String()); err != nil {
		return nil, nil, err
	}
	accepted, err = listener.Accept()
	return accepted, called, err
}

// handshake connects two sides and returns the error of each. A TLS client learns of a refusal only when it reads.
func handshake(accepting, calling *tls.Config) (accepted, called error) {
	inside, outside, err := socketPair()
	if err != nil {
		return err, err
	}
	calling = calling.Clone()
	calling.ServerName = "127.0.0.1"
	done := make(chan error, 1)
	go func() {
		conn := tls.Server(inside, accepting)
		err := conn.Handshake()
		if err == nil {
			_, err = conn.Write([]byte{1})
		}
		done <- err
		inside.Close()
	}()
	conn := tls.Client(outside, calling)
	called = conn.Handshake()
	if called == nil {
		_, called = conn.Read(make([]byte, 1))
	}
	outside.Close()
	return <-done, called
}

func TestPeerPortAcceptsOnlyServersOfTheCluster(t *testing.T) {
	c, err := Generate(3, "data", 7101)
	require.NoError(t, err)
	uri := ServerURI(c.Cluster)
	ca := newAuthority(t, "ca")
	ca.sign(t, "1", uri)
	ca.sign(t, "2", uri)
	client := ca.sign(t, "client", "")
	foreign := ca.sign(t, "foreign", "oarlock://0102/server")
	c.TLS = TLS{Certificate: filepath.Join(ca.dir, "{id}.crt"), Key: filepath.Join(ca.dir, "{id}.key"), Authorities: filepath.Join(ca.dir, "ca.crt")}

	accept, _, clients, err := c.ServerTLS(c.Members[0])
	require.NoError(t, err)
	_, dial, _, err := c.ServerTLS(c.Members[1])
	require.NoError(t, err)

	accepted, called := handshake(accept, dial)
	require.NoError(t, accepted)
	require.NoError(t, called)

	asClient, err := ClientTLS(client)
	require.NoError(t, err)
	accepted, called = handshake(clients, asClient)
	require.NoError(t, accepted)
	require.NoError(t, called)

	accepted, called = handshake(accept, asClient)
	require.ErrorContains(t, accepted, "is not for a server of this cluster", "a client's certificate at the servers' door")
	require.Error(t, called)

	asForeign, err := ClientTLS(foreign)
	require.NoError(t, err)
	accepted, _ = handshake(accept, asForeign)
	require.ErrorContains(t, accepted, "is not for a server of this cluster", "a server of another cluster")

	pretended, err := tls.LoadX509KeyPair(client.Certificate, client.Key)
	require.NoError(t, err)
	_, called = handshake(&tls.Config{Certificates: []tls.Certificate{pretended}}, dial)
	require.ErrorContains(t, called, "is not for a server of this cluster", "a client that answers at a server's address")

	otherCluster := newAuthority(t, "other").sign(t, "9", uri)
	asOtherCluster, err := ClientTLS(otherCluster)
	require.NoError(t, err)
	asOtherCluster.RootCAs = dial.RootCAs
	accepted, _ = handshake(accept, asOtherCluster)
	require.Error(t, accepted, "signed by another authority")

	nobody := &tls.Config{RootCAs: dial.RootCAs}
	accepted, _ = handshake(clients, nobody)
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

	ca := newAuthority(t, "ca")
	c.TLS = ca.sign(t, "client", "")
	_, _, _, err = c.ServerTLS(c.Members[0])
	require.ErrorContains(t, err, "client.crt: the certificate of \"client\" is not for a server of this cluster: it lacks the URI oarlock://")

	c.TLS.Authorities = c.TLS.Key
	_, _, _, err = c.ServerTLS(c.Members[0])
	require.ErrorContains(t, err, "contains no certificate in PEM format")

	c.TLS.Key = filepath.Join(ca.dir, "none.key")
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
	c, a := newTestConfig(t, 1), newAuthority(t, "authority")
	a.expired = true
	c.TLS, c.Log.Kind = a.sign(t, "server", ServerURI(c.Cluster)), LogMemory
	c.Members[0].ClientAddress = freeAddresses(t, 1)[0]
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
	a.expired = false
	a.sign(t, "server", ServerURI(c.Cluster))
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
	c.TLS = newAuthority(t, "authority").sign(t, "server", ServerURI(c.Cluster))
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

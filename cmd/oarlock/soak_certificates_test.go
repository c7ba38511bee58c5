package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// soakCertificateKinds renew certificates or let them expire. Servers and clients must reload the files while they run.
var soakCertificateKinds = []soakKind{
	{name: "renew certificates", whyUnavailable: whyNoCertificates, inject: func(s *soak, _ soakFault) func() {
		serial := s.certificates.issue(s.t, time.Hour)
		s.net.resetConnections()
		s.awaitCertificate(serial)
		return nil
	}},
	{
		name: "certificates expire", durationMax: time.Second, heavy: true, whyUnavailable: whyNoCertificates,
		inject: func(s *soak, _ soakFault) func() {
			serial := s.certificates.issue(s.t, 2*time.Second)
			s.net.resetConnections()
			s.awaitCertificate(serial)
			sleep(s.t.Context(), 2*time.Second)
			s.net.resetConnections() // every new connection now fails, because the certificates have expired
			return func() { s.certificates.issue(s.t, time.Hour) }
		},
	},
}

func whyNoCertificates(s *soak) string {
	if s.certificates == nil {
		return "with TLS, who has dialled can only be told on Linux"
	}
	return ""
}

// soakCertificates holds the TLS files of the soak's servers and clients, and the authority that signs them.
type soakCertificates struct {
	servers, clients config.TLS
	uri              *url.URL
	authority        *x509.Certificate
	key              *ecdsa.PrivateKey
	lastSerial       int64 // the serial number of the newest certificate
}

func newSoakCertificates(t *testing.T, cluster raft.ClusterID) *soakCertificates {
	t.Helper()
	dir := t.TempDir()
	files := func(name string) config.TLS {
		return config.TLS{
			Certificate: filepath.Join(dir, name+".pem"), Key: filepath.Join(dir, name+".key"),
			Authorities: filepath.Join(dir, "authority.pem"),
		}
	}
	c := &soakCertificates{servers: files("server"), clients: files("client")}
	var err error
	c.uri, err = url.Parse(config.ServerURI(cluster))
	require.NoError(t, err)
	c.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	c.authority = &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "soak"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage:  x509.KeyUsageCertSign,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, c.authority, c.authority, &c.key.PublicKey, c.key)
	require.NoError(t, err)
	replaceFile(t, c.servers.Authorities, "CERTIFICATE", der)
	c.issue(t, time.Hour)
	return c
}

// issue replaces the certificates of all servers and clients. It returns the serial number of the servers' certificate.
func (c *soakCertificates) issue(t *testing.T, processRun time.Duration) (serial int64) {
	t.Helper()
	for _, files := range []config.TLS{c.clients, c.servers} {
		c.lastSerial++
		cert := &x509.Certificate{
			SerialNumber: big.NewInt(c.lastSerial), Subject: pkix.Name{CommonName: filepath.Base(files.Certificate)},
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(processRun),
			KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}
		if files == c.servers {
			cert.ExtKeyUsage = append(cert.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
			cert.URIs, cert.IPAddresses = []*url.URL{c.uri}, []net.IP{net.IPv4(127, 0, 0, 1)}
		}
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		der, err := x509.CreateCertificate(rand.Reader, cert, c.authority, &key.PublicKey, c.key)
		require.NoError(t, err)
		secret, err := x509.MarshalECPrivateKey(key)
		require.NoError(t, err)
		replaceFile(t, files.Certificate, "CERTIFICATE", der)
		replaceFile(t, files.Key, "EC PRIVATE KEY", secret)
	}
	return c.lastSerial
}

// replaceFile replaces a PEM file atomically, like the tools that renew certificates.
func replaceFile(t *testing.T, path, kind string, der []byte) {
	t.Helper()
	b := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
	require.NoError(t, os.WriteFile(path+".new", b, 0o600))
	require.NoError(t, os.Rename(path+".new", path))
}

// awaitCertificate waits until every member presents the certificate with the given serial number to clients.
func (s *soak) awaitCertificate(serial int64) {
	s.t.Helper()
	settings, err := config.ClientTLS(s.certificates.clients)
	require.NoError(s.t, err)
	for _, id := range s.members {
		eventually(s.t, fmt.Sprintf("server %d shows certificate %d", id, serial), func() error {
			conn, err := tls.Dial("tcp", s.member(id).ClientAddress, settings)
			if invalid := new(x509.CertificateInvalidError); errors.As(err, invalid) && invalid.Cert.SerialNumber.Int64() == serial {
				return nil // On a slow machine, a short-lived certificate expires before every member was asked.
			} else if err != nil {
				return err
			}
			got := conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64()
			if err := conn.Close(); err != nil {
				return err
			}
			if got != serial {
				return fmt.Errorf("it shows %d", got)
			}
			return nil
		})
	}
}

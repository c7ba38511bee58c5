package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// echo accepts connections and returns their bytes.
func echo(t *testing.T, files *Files, forServers bool) (address string) {
	plain := testcluster.Listen(t)
	settings := files.ForClients()
	if forServers {
		settings = files.ForServers()
	}
	listener := files.Listen(plain, settings)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				io.Copy(conn, conn)
			}()
		}
	}()
	return plain.Addr().String()
}

func echoes(conn net.Conn) bool {
	if conn == nil {
		return false
	}
	_, err := conn.Write([]byte{1})
	if err == nil {
		_, err = conn.Read([]byte{0})
	}
	return err == nil
}

// party is a server or client with its own files, and the lines that revoke its certificate.
type party struct {
	*serverFixture
	files   *Files
	lines   []string
	revokes map[*party]bool
}

func newParty(t *testing.T, ca *testcluster.Pair, name string, owner Owner) *party {
	p := &party{serverFixture: newServerFixture(t)}
	p.ca = ca
	p.write(p.names.Authorities, ca.CertPEM)
	pair := p.sign(func(c *x509.Certificate) {
		c.Subject.CommonName, c.DNSNames, c.EmailAddresses = "The "+name, []string{name + ".example"}, []string{name + "@example"}
	})
	p.installPair(pair)
	p.lines = []string{
		"The " + name, "subject=CN = The " + name, name + ".example", "  DNS:" + strings.ToUpper(name) + ".example # leaked",
		`"` + name + `@example"`, fmt.Sprintf("serial=00%X", pair.Cert.SerialNumber),
	}
	var err error
	p.files, err = Open(p.names, owner, keepError)
	require.NoError(t, err)
	return p
}

func (p *party) dial(address string) net.Conn {
	conn, _ := p.files.Over(func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})(p.t.Context(), address)
	return conn
}

// The lists change at random. A connection works exactly if neither end has listed the other since it was opened.
func TestConnectionWorksExactlyUntilOneEndRevokesTheOther(t *testing.T) {
	slowtest.Mark(t)
	ca := testcluster.Sign(t, nil)
	parties := []*party{
		newParty(t, ca, "one", Owner{Cluster: testCluster}), newParty(t, ca, "one1", Owner{Cluster: testCluster}), newParty(t, ca, "app", Owner{}),
	}
	type link struct {
		from, to *party
		address  string
		conn     net.Conn
	}
	var routes []link
	for _, to := range parties[:2] {
		for _, address := range []string{echo(t, to.files, true), echo(t, to.files, false)} {
			for _, from := range parties {
				routes = append(routes, link{from: from, to: to, address: address})
			}
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		var open []link
		for range 2 {
			for _, p := range parties {
				p.revokes = make(map[*party]bool)
				lines := []string{"\ufeff# revoked", "", "on", "example"}
				for _, other := range parties {
					if p.revokes[other] = rapid.IntRange(0, 4).Draw(t, "revoke") == 4; p.revokes[other] {
						lines = append(lines, rapid.SampledFrom(other.lines).Draw(t, "line"))
					}
				}
				end := rapid.SampledFrom([]string{"\n", "\r\n"}).Draw(t, "line end")
				p.write(p.names.Authorities+RevokedSuffix, []byte(strings.Join(lines, end)))
				require.NoError(t, p.files.revoked.reload())
			}
			fresh := routes[rapid.IntRange(0, len(routes)-1).Draw(t, "route")]
			if fresh.conn = fresh.from.dial(fresh.address); fresh.conn != nil {
				defer fresh.conn.Close()
			}
			open = slices.DeleteFunc(append(open, fresh), func(l link) bool {
				revoked := l.from.revokes[l.to] || l.to.revokes[l.from]
				require.Equal(t, !revoked, echoes(l.conn))
				return revoked
			})
		}
	})
}

func TestIdleConnectionIsClosedWithoutAHandshakeOrASignal(t *testing.T) {
	ca := testcluster.Sign(t, nil)
	for _, byServer := range []bool{true, false} {
		server, client := newParty(t, ca, "one", Owner{Cluster: testCluster}), newParty(t, ca, "app", Owner{})
		server.files.revoked.interval, client.files.revoked.interval = time.Millisecond, time.Millisecond
		conn := client.dial(echo(t, server.files, false))
		require.True(t, echoes(conn))
		if byServer {
			server.write(server.names.Authorities+RevokedSuffix, []byte(client.lines[0]))
		} else {
			client.write(client.names.Authorities+RevokedSuffix, []byte(server.lines[0]))
		}
		_, err := conn.Read([]byte{0})
		require.Error(t, err)
		conn.Close()
		client.files.revoked.mu.Lock()
		require.Nil(t, client.files.revoked.timer, "the file is read only while there are connections")
		client.files.revoked.mu.Unlock()
	}
}

func TestSettingsForOwnConnectionsRefuseARevokedPeer(t *testing.T) {
	s := newServerFixture(t)
	accept, dial, clients := s.open().Configs()
	other := s.newPeer(s.ca).settings
	for _, sides := range [][2]*tls.Config{{other, dial}, {accept, other}, {clients, other}} {
		s.write(s.names.Authorities+RevokedSuffix, []byte("server"))
		require.ErrorContains(t, errors.Join(testcluster.Handshake(s.t, sides[0], sides[1])), `the certificate "server" is revoked`)
		require.NoError(t, os.Remove(s.names.Authorities+RevokedSuffix))
		require.NoError(t, errors.Join(testcluster.Handshake(s.t, sides[0], sides[1])))
	}
}

func TestFaultyListOfRevokedNamesIsReportedAndLetsNobodyBackIn(t *testing.T) {
	s := newServerFixture(t)
	w, path := s.newWatcher(), s.names.Authorities+RevokedSuffix
	leaked := []*x509.Certificate{s.sign(func(c *x509.Certificate) { c.Subject.CommonName = "leaked" }).Cert}
	for _, c := range []struct{ content, problem string }{
		{"leaked\nserver", "this server uses it"},
		{"serial=xyz\nleaked", ".revoked:1: the line revokes nothing: write the serial number in hexadecimal"},
		{"leaked\nURI:" + ServerURI(testCluster), "would shut out every server"},
		{"leaked\nDNS:a, DNS:b", "one name or serial number on each line"},
		{"leaked\n" + string(s.ca.CertPEM), "one name or serial number on each line"},
		{"\xff\xfe" + strings.Join(strings.Split("leaked\r\nserver", ""), "\x00") + "\x00", "this server uses it"},
		{"\xff\xfeo\x00\n\x00other\n", "a part may be in UTF-8"},
		{"m\xfcnchen", "is not UTF-8"},
		{"o\x00", "UTF-16 without a byte-order mark"},
	} {
		s.write(path, []byte(c.content))
		s.checkAfter(w, 0)
		require.Contains(t, w.reported["tls.revoked"], c.problem)
		require.Error(t, w.Files.revoked.check(leaked))
	}
	_, err := Open(s.names, Owner{}, keepError)
	require.ErrorContains(t, err, "cannot read the revoked names")
	require.NoError(t, os.Remove(path))
	s.checkAfter(w, 0)
	require.Empty(t, w.reported)
	require.NoError(t, w.Files.revoked.check(leaked))
}

func TestErrorForAnyTLSFileIsShort(t *testing.T) {
	s := newServerFixture(t)
	block := "-----BEGIN " + strings.Repeat("X", 100) + "-----\nAAAA\n-----END " + strings.Repeat("X", 100) + "-----\n"
	broken := "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	for _, content := range []string{strings.Repeat(block, 100), strings.Repeat(broken, 100), strings.Repeat("x", fileBytesMax+1)} {
		s.write(s.names.Key, []byte(content))
		_, err := Open(Paths{s.names.Key, s.names.Key, s.names.Key}, Owner{}, keepError)
		require.Error(t, err)
		require.Less(t, len(strings.ReplaceAll(err.Error(), s.names.Key, "")), 600)
	}
}

func TestFileNameGetsANoteWhileItsCertificateIsAccepted(t *testing.T) {
	files := newParty(t, testcluster.Sign(t, nil), "one", Owner{Cluster: testCluster}).files
	r := files.revoked
	r.activate(parseRevoked(r.path, "client-laptop"))
	require.Empty(t, files.Notes())
	conn := &revocableConn{revoked: r}
	require.NoError(t, r.watch(conn, []*x509.Certificate{{Subject: pkix.Name{CommonName: "Laptop"}, SerialNumber: big.NewInt(26)}}))
	r.forget(conn)
	require.Regexp(t, ":1: .*still accepted", files.Notes())
	require.NotContains(t, files.Notes()[0], "laptop", "readers see the note")
	for _, content := range []string{"client-laptop\nlaptop", "client-laptop\nserial=1A", "CN=client-laptop", "client-desk"} {
		r.activate(parseRevoked(r.path, content))
		require.Empty(t, files.Notes(), content)
	}
}

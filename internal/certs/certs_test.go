package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// fakeClock is a clock that the test advances.
type fakeClock struct{ at time.Time }

func (c *fakeClock) now() time.Time { return c.at }

// signedPair is a certificate and its key, both parsed and in PEM form.
type signedPair struct {
	cert      *x509.Certificate
	key       *ecdsa.PrivateKey
	pem, keys []byte
}

// signPair makes a certificate for 127.0.0.1, which change may modify before it is signed. If by is nil, the
// certificate is a self-signed authority.
func signPair(t *testing.T, by *signedPair, change func(*x509.Certificate)) *signedPair {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	serial, err := rand.Int(rand.Reader, big.NewInt(1<<62))
	require.NoError(t, err)
	cert := &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: "server"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(365 * 24 * time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	parent, parentKey := cert, key
	if by == nil {
		cert.Subject.CommonName, cert.ExtKeyUsage, cert.IPAddresses = "authority", nil, nil
		cert.IsCA, cert.BasicConstraintsValid, cert.KeyUsage = true, true, x509.KeyUsageCertSign
		cert.NotAfter = time.Now().Add(10 * 365 * 24 * time.Hour)
	} else {
		parent, parentKey = by.cert, by.key
	}
	if change != nil {
		change(cert)
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, parent, &key.PublicKey, parentKey)
	require.NoError(t, err)
	parsed, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	secret, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	return &signedPair{
		cert: parsed, key: key, pem: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		keys: pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: secret}),
	}
}

var testCluster = raft.ClusterID{1}

// asServer returns a change that gives a certificate the URI of the cluster's servers.
func asServer(t *testing.T) func(*x509.Certificate) {
	uri, err := url.Parse(ServerURI(testCluster))
	require.NoError(t, err)
	return func(cert *x509.Certificate) { cert.URIs = []*url.URL{uri} }
}

// serverFixture holds the TLS files of one server, which a test replaces.
type serverFixture struct {
	t     *testing.T
	names Paths
	ca    *signedPair
	clock fakeClock
}

func newServerFixture(t *testing.T) *serverFixture {
	dir := t.TempDir()
	s := &serverFixture{
		t: t, ca: signPair(t, nil, nil), clock: fakeClock{at: time.Now()},
		names: Paths{Certificate: filepath.Join(dir, "server.pem"), Key: filepath.Join(dir, "server.key"), Authorities: filepath.Join(dir, "ca.pem")},
	}
	s.write(s.names.Authorities, s.ca.pem)
	s.installPair(s.sign(nil))
	return s
}

func (s *serverFixture) write(name string, parts ...[]byte) {
	s.t.Helper()
	var all []byte
	for _, p := range parts {
		all = append(all, p...)
	}
	require.NoError(s.t, os.WriteFile(name+".new", all, 0o600))
	require.NoError(s.t, os.Rename(name+".new", name))
}

func (s *serverFixture) sign(change func(*x509.Certificate)) *signedPair {
	s.t.Helper()
	uri := asServer(s.t)
	return signPair(s.t, s.ca, func(c *x509.Certificate) {
		uri(c)
		if change != nil {
			change(c)
		}
	})
}

func (s *serverFixture) installPair(p *signedPair) {
	s.t.Helper()
	s.write(s.names.Certificate, p.pem)
	s.write(s.names.Key, p.keys)
}

func (s *serverFixture) open() *Files {
	s.t.Helper()
	files, err := Open(s.names, Owner{
		Cluster: testCluster, Hosts: []Host{{Name: "127.0.0.1", Key: "member.1.address", UsedBy: "other servers"}},
	}, keepError)
	require.NoError(s.t, err)
	files.now = s.clock.now
	return files
}

func keepError(_ string, err error) error { return err }

// peer is another server of the same cluster. It records the certificate that is presented to it.
type peer struct {
	settings  *tls.Config
	presented *x509.Certificate
}

func (s *serverFixture) newPeer(ca *signedPair, trusts ...*signedPair) *peer {
	s.t.Helper()
	p := signPair(s.t, ca, asServer(s.t))
	pair, err := tls.X509KeyPair(p.pem, p.keys)
	require.NoError(s.t, err)
	trust := x509.NewCertPool()
	for _, one := range append(trusts, ca) {
		trust.AddCert(one.cert)
	}
	o := &peer{}
	o.settings = &tls.Config{
		Certificates: []tls.Certificate{pair}, RootCAs: trust, ClientCAs: trust, ClientAuth: tls.RequireAndVerifyClientCert,
		VerifyConnection: func(state tls.ConnectionState) error {
			o.presented = state.PeerCertificates[0]
			return nil
		},
	}
	return o
}

// requirePresented checks that the accepting and the dialling settings both present the wanted certificate.
func (s *serverFixture) requirePresented(want *signedPair, accepting, calling *tls.Config) {
	s.t.Helper()
	o := s.newPeer(s.ca)
	for _, sides := range [][2]*tls.Config{{accepting, o.settings}, {o.settings, calling}} {
		if sides[0] == nil || sides[1] == nil {
			continue
		}
		o.presented = nil
		accepted, called := handshake(sides[0], sides[1])
		require.NoError(s.t, accepted)
		require.NoError(s.t, called)
		require.Equal(s.t, want.cert.SerialNumber, o.presented.SerialNumber)
	}
}

func TestRenewedCertificateIsPresentedAtTheNextHandshake(t *testing.T) {
	s := newServerFixture(t)
	files := s.open()
	accept, dial, clients := s.open().Configs()
	client, err := Open(s.names, Owner{}, keepError)
	require.NoError(t, err)
	_, own, _ := client.Configs()
	for range 3 {
		renewed := s.sign(nil)
		s.installPair(renewed)
		s.requirePresented(renewed, files.ForServers(), files.latest().dial)
		s.requirePresented(renewed, files.ForClients(), own)
		s.requirePresented(renewed, accept, dial)
		s.requirePresented(renewed, clients, nil)
	}
}

func TestRenewedAuthorityIsTrustedAtTheNextHandshake(t *testing.T) {
	s := newServerFixture(t)
	files := s.open()
	client, err := Open(s.names, Owner{}, keepError)
	require.NoError(t, err)
	old, next := s.ca, signPair(t, nil, nil)
	other := s.newPeer(next, old).settings
	refused := func(accepting, calling *tls.Config) bool {
		accepted, called := handshake(accepting, calling)
		return accepted != nil && called != nil
	}
	require.True(t, refused(files.ForServers(), other))
	require.True(t, refused(files.ForClients(), other))
	require.True(t, refused(other, files.latest().dial))
	require.True(t, refused(other, client.latest().dial))

	// A rotation has three steps: add the new authority, sign the certificates with it, and remove the old one.
	s.write(s.names.Authorities, old.pem, next.pem)
	require.False(t, refused(files.ForServers(), other))
	require.False(t, refused(files.ForClients(), other))
	require.False(t, refused(other, files.latest().dial))
	require.False(t, refused(other, client.latest().dial))

	ofOld := s.newPeer(old, next).settings
	s.ca = next
	s.installPair(s.sign(nil))
	require.False(t, refused(files.ForServers(), ofOld))
	s.write(s.names.Authorities, next.pem)
	require.True(t, refused(files.ForServers(), ofOld))
	require.True(t, refused(ofOld, files.latest().dial))
	require.True(t, refused(ofOld, client.latest().dial))
	require.False(t, refused(files.ForServers(), other))
}

func TestHalfReplacedFilesKeepTheOldPairUntilBothMatch(t *testing.T) {
	s := newServerFixture(t)
	files := s.open()
	used := func() *big.Int { return files.latest().pair.chain[0].SerialNumber }
	first, second, third := used(), s.sign(nil), s.sign(nil)
	s.write(s.names.Certificate, second.pem)
	require.Equal(t, first, used())
	require.Empty(t, files.rejectedRenewals(renewalGrace), "a brief mismatch is not a problem")
	s.write(s.names.Key, second.keys)
	require.Equal(t, second.cert.SerialNumber, used())
	s.write(s.names.Key, third.keys)
	require.Equal(t, second.cert.SerialNumber, used())
	s.write(s.names.Certificate, third.pem)
	require.Equal(t, third.cert.SerialNumber, used())

	// The certificate now comes from another authority, and the file of authorities is replaced last.
	s.ca = signPair(t, nil, nil)
	fourth := s.sign(nil)
	s.installPair(fourth)
	require.Equal(t, third.cert.SerialNumber, used(), "the others do not trust the new one yet, as far as this server knows")
	s.write(s.names.Authorities, s.ca.pem)
	require.Equal(t, fourth.cert.SerialNumber, used())
	require.Empty(t, files.rejectedRenewals(0))
}

// recordingWatcher is a Watcher that records the problems that it reports.
type recordingWatcher struct {
	*Watcher
	reported    map[string]string
	newProblems []string
}

func (s *serverFixture) newWatcher() *recordingWatcher {
	w := &recordingWatcher{reported: make(map[string]string)}
	w.Watcher = &Watcher{Files: s.open(), Logger: slog.New(slog.DiscardHandler), SetExpiry: func(string, time.Time) {}, SetProblem: func(name string, problem error) {
		switch {
		case problem == nil:
			delete(w.reported, name)
		case w.reported[name] != problem.Error(): // The server, too, logs a problem only when its text changes.
			w.reported[name] = problem.Error()
			w.newProblems = append(w.newProblems, problem.Error())
		}
	}}
	return w
}

// checkAfter advances the clock, checks the files, and returns the new problems.
func (s *serverFixture) checkAfter(w *recordingWatcher, d time.Duration) string {
	w.newProblems = nil
	s.clock.at = s.clock.at.Add(d)
	w.Check()
	return strings.Join(w.newProblems, "\n")
}

func TestUnusableRenewalKeepsTheOldFilesAndIsReportedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		change func(s *serverFixture)
		words  []string
	}{
		"no certificate": {func(s *serverFixture) { require.NoError(s.t, os.Remove(s.names.Certificate)) }, []string{"certificate and key", "server.pem", "no such file"}},
		"torn":           {func(s *serverFixture) { s.write(s.names.Certificate, []byte("-----BEGIN CERTIFICATE-----\nMII")) }, []string{"server.pem", "failed to find"}},
		"half":           {func(s *serverFixture) { s.write(s.names.Key, s.sign(nil).keys) }, []string{"server.pem", "server.key", "does not match"}},
		"a client's":     {func(s *serverFixture) { s.installPair(signPair(s.t, s.ca, nil)) }, []string{"server.pem", "lacks the URI oarlock://"}},
		"expired": {func(s *serverFixture) {
			s.installPair(s.sign(func(c *x509.Certificate) {
				c.NotBefore, c.NotAfter = s.clock.at.Add(-2*time.Hour), s.clock.at.Add(-time.Hour)
			}))
		}, []string{"certificate and key", "has expired"}},
		"another authority's":               {func(s *serverFixture) { s.installPair(signPair(s.t, signPair(s.t, nil, nil), asServer(s.t))) }, []string{"is not signed by an authority"}},
		"authorities without a certificate": {func(s *serverFixture) { s.write(s.names.Authorities, []byte("# none")) }, []string{"authorities", "ca.pem", "no certificate in PEM form"}},
		"authorities that did not sign":     {func(s *serverFixture) { s.write(s.names.Authorities, signPair(s.t, nil, nil).pem) }, []string{"authorities files", "is not signed by an authority"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newServerFixture(t)
			w := s.newWatcher()
			require.Empty(t, s.checkAfter(w, 0))
			used := w.Files.latest()
			c.change(s)
			require.Empty(t, s.checkAfter(w, 0), "files are replaced one after the other")
			reported := s.checkAfter(w, renewalGrace)
			for _, words := range append(c.words, "the old ones stay in use") {
				require.Contains(t, reported, words)
			}
			require.Len(t, w.newProblems, 1)
			require.Same(t, used, w.Files.latest())
			require.Empty(t, s.checkAfter(w, time.Hour), "it is reported once")
			require.Len(t, w.reported, 1, "and the status still has it")

			s.installPair(s.sign(nil))
			s.write(s.names.Authorities, s.ca.pem)
			require.Empty(t, s.checkAfter(w, time.Second))
			require.Empty(t, w.reported, "it is over")
			require.NotSame(t, used, w.Files.latest())
		})
	}
}

func TestCertificateExpiryIsReportedAtEachThreshold(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		life  time.Duration
		marks []time.Duration // remaining times until the expiry
		words []string
	}{
		{365 * day, []time.Duration{30 * day, 7 * day, day}, []string{"in less than 30 days", "in less than 7 days", "in less than 1 day"}},
		{90 * day, []time.Duration{22*day + 12*time.Hour, 7 * day, day}, []string{"in less than 23 days", "in less than 7 days", "in less than 1 day"}},
		{day, []time.Duration{6 * time.Hour, 2 * time.Hour, 30 * time.Minute}, []string{"in less than 6h", "in less than 2h", "in less than 30m"}},
	} {
		t.Run(c.life.String(), func(t *testing.T) {
			s := newServerFixture(t)
			s.clock.at = time.Now().Truncate(time.Second)
			end := s.clock.at.Add(c.life)
			s.installPair(s.sign(func(x *x509.Certificate) { x.NotBefore, x.NotAfter = s.clock.at, end }))
			w := s.newWatcher()
			lifetimes := make(map[string]time.Duration)
			w.SetLifetime = func(name string, lifetime time.Duration) { lifetimes[name] = lifetime }
			require.Empty(t, s.checkAfter(w, 0))
			require.Equal(t, c.life, lifetimes["tls.certificate"])
			for i, mark := range c.marks {
				require.Empty(t, s.checkAfter(w, end.Add(-mark-time.Second).Sub(s.clock.at)), "%s before the end", mark)
				reported := s.checkAfter(w, time.Second)
				require.Contains(t, reported, c.words[i])
				require.Contains(t, reported, s.names.Certificate)
				require.Contains(t, reported, formatDate(end))
				require.Len(t, w.reported, 1)
			}
			require.Empty(t, s.checkAfter(w, end.Sub(s.clock.at)))
			require.Contains(t, s.checkAfter(w, time.Second), "has expired")
			require.Empty(t, s.checkAfter(w, day))
			s.installPair(s.sign(func(x *x509.Certificate) { x.NotAfter = s.clock.at.Add(365 * day) }))
			require.Empty(t, s.checkAfter(w, time.Second))
			require.Empty(t, w.reported)
		})
	}
}

func TestAuthorityExpiryIsReportedUntilItIsRenewed(t *testing.T) {
	const day = 24 * time.Hour
	s := newServerFixture(t)
	ends := time.Now().Add(400 * day).Truncate(time.Second)
	s.ca = signPair(t, nil, func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now().Add(-day), ends })
	s.installPair(s.sign(func(c *x509.Certificate) { c.NotAfter = ends.Add(100 * day) }))
	s.write(s.names.Authorities, s.ca.pem)
	w := s.newWatcher()
	require.Empty(t, s.checkAfter(w, 0))
	for _, left := range []int{30, 7, 1} { // The server's certificate expires after its authority.
		reported := s.checkAfter(w, ends.Add(-time.Duration(left)*day).Sub(s.clock.at))
		require.Contains(t, reported, s.names.Authorities+`: the authority "authority" expires on `+formatDate(ends)+fmt.Sprintf(", in less than %d day", left))
	}
	renewed := signPair(t, nil, func(c *x509.Certificate) { c.NotAfter = ends.Add(1000 * day) })
	s.write(s.names.Authorities, s.ca.pem, renewed.pem)
	require.Empty(t, s.checkAfter(w, time.Minute))
	require.Empty(t, w.reported)
}

func TestCertificateFaultsAreReportedAtStart(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*x509.Certificate)
		words  []string
	}{
		"well":           {nil, nil},
		"expired":        {func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Unix(0, 0), time.Unix(1e9, 0) }, []string{"has expired", "2001-09-09 01:46:40 UTC", "no restart is needed"}},
		"not yet valid":  {func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Hour) }, []string{"is not valid before", "correct the clock"}},
		"server only":    {func(c *x509.Certificate) { c.ExtKeyUsage = c.ExtKeyUsage[:1] }, []string{"lacks the extended key usage clientAuth", "extendedKeyUsage = serverAuth, clientAuth"}},
		"client only":    {func(c *x509.Certificate) { c.ExtKeyUsage = c.ExtKeyUsage[1:] }, []string{"lacks the extended key usage serverAuth"}},
		"any use":        {func(c *x509.Certificate) { c.ExtKeyUsage = nil }, nil},
		"another's name": {func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.IPv4(10, 0, 0, 1)} }, []string{`is not valid for "127.0.0.1"`, "member.1.address", "valid for 10.0.0.1"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newServerFixture(t)
			s.installPair(s.sign(c.change))
			reported := s.checkAfter(s.newWatcher(), 0)
			if c.words == nil {
				require.Empty(t, reported)
			}
			for _, words := range append(c.words, "") {
				require.Contains(t, reported, words)
			}
		})
	}
	t.Run("not the authority", func(t *testing.T) {
		s := newServerFixture(t)
		s.write(s.names.Authorities, signPair(t, nil, nil).pem)
		require.Contains(t, s.checkAfter(s.newWatcher(), 0), "is not signed by an authority")
	})
}

func TestCertificateIsParsedEvenIfTheRuntimeLeavesLeafUnset(t *testing.T) {
	t.Setenv("GODEBUG", "x509keypairleaf=0")
	s := newServerFixture(t)
	pair, err := tls.LoadX509KeyPair(s.names.Certificate, s.names.Key)
	require.NoError(t, err)
	require.Nil(t, pair.Leaf, "the setting has no effect: this test shows nothing")
	require.NotNil(t, s.open().latest().pair.certificate.Leaf)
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

func TestCertificateIsKnownByItsCommonNameOnlyWithoutAlternativeNames(t *testing.T) {
	uri, err := url.Parse("spiffe://example/app")
	require.NoError(t, err)
	common := pkix.Name{CommonName: "ops"}
	rights := &Authorizer{Read: []string{"spiffe://example/app"}, Write: []string{"app.example"}, Admin: []string{"ops"}}
	for _, c := range []struct {
		cert x509.Certificate
		want server.Right
	}{
		{x509.Certificate{Subject: common}, server.RightAdmin},
		{x509.Certificate{Subject: common, DNSNames: []string{"app.example"}}, server.RightWrite},
		{x509.Certificate{Subject: common, DNSNames: []string{"other.example"}}, server.RightNone},
		{x509.Certificate{URIs: []*url.URL{uri}}, server.RightRead},
		{x509.Certificate{URIs: []*url.URL{uri}, DNSNames: []string{"app.example"}}, server.RightWrite},
		{x509.Certificate{EmailAddresses: []string{"ops"}}, server.RightAdmin},
		{x509.Certificate{}, server.RightNone},
		{x509.Certificate{DNSNames: []string{"OPS", "*"}}, server.RightNone},
	} {
		require.Equal(t, c.want, rights.highestRight(clientNames(&c.cert)), "%v", clientNames(&c.cert))
	}
	require.Equal(t, server.RightRead, (&Authorizer{Read: []string{"*"}, Admin: []string{"ops"}}).highestRight(nil))
}

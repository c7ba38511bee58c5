package certs

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// fakeClock is a clock that the test advances.
type fakeClock struct{ at time.Time }

func (c *fakeClock) now() time.Time { return c.at }

var testCluster = raft.ClusterID{1}

// asServer returns a change that gives a certificate the URI of the cluster's servers.
func asServer(t *testing.T) func(*x509.Certificate) {
	return testcluster.WithURI(t, ServerURI(testCluster))
}

// serverFixture holds the TLS files of one server, which a test replaces.
type serverFixture struct {
	t     *testing.T
	names Paths
	ca    *testcluster.Pair
	clock fakeClock
}

func newServerFixture(t *testing.T) *serverFixture {
	dir := t.TempDir()
	s := &serverFixture{
		t: t, ca: testcluster.Sign(t, nil), clock: fakeClock{at: time.Now()},
		names: Paths{Certificate: filepath.Join(dir, "server.pem"), Key: filepath.Join(dir, "server.key"), Authorities: filepath.Join(dir, "ca.pem")},
	}
	s.write(s.names.Authorities, s.ca.CertPEM)
	s.installPair(s.sign())
	return s
}

func (s *serverFixture) write(name string, parts ...[]byte) { testcluster.Replace(s.t, name, parts...) }

func (s *serverFixture) sign(changes ...func(*x509.Certificate)) *testcluster.Pair {
	return testcluster.Sign(s.t, s.ca, slices.Insert(changes, 0, asServer(s.t))...)
}

func (s *serverFixture) installPair(p *testcluster.Pair) {
	s.t.Helper()
	s.write(s.names.Certificate, p.CertPEM)
	s.write(s.names.Key, p.KeyPEM)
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

func (s *serverFixture) newPeer(ca *testcluster.Pair, trusts ...*testcluster.Pair) *peer {
	s.t.Helper()
	o := &peer{settings: testcluster.Sign(s.t, ca, asServer(s.t)).Config(append(trusts, ca)...)}
	o.settings.VerifyConnection = func(state tls.ConnectionState) error {
		o.presented = state.PeerCertificates[0]
		return nil
	}
	return o
}

// requirePresented checks that the accepting and the dialling settings both present the wanted certificate.
func (s *serverFixture) requirePresented(want *testcluster.Pair, accepting, calling *tls.Config) {
	s.t.Helper()
	o := s.newPeer(s.ca)
	for _, sides := range [][2]*tls.Config{{accepting, o.settings}, {o.settings, calling}} {
		if sides[0] == nil || sides[1] == nil {
			continue
		}
		o.presented = nil
		accepted, called := testcluster.Handshake(s.t, sides[0], sides[1])
		require.NoError(s.t, accepted)
		require.NoError(s.t, called)
		require.Equal(s.t, want.Cert.SerialNumber, o.presented.SerialNumber)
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
		renewed := s.sign()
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
	old, next := s.ca, testcluster.Sign(t, nil)
	other := s.newPeer(next, old).settings
	refused := func(accepting, calling *tls.Config) bool {
		accepted, called := testcluster.Handshake(t, accepting, calling)
		return accepted != nil && called != nil
	}
	require.True(t, refused(files.ForServers(), other))
	require.True(t, refused(files.ForClients(), other))
	require.True(t, refused(other, files.latest().dial))
	require.True(t, refused(other, client.latest().dial))

	// A rotation has three steps: add the new authority, sign the certificates with it, and remove the old one.
	s.write(s.names.Authorities, old.CertPEM, next.CertPEM)
	require.False(t, refused(files.ForServers(), other))
	require.False(t, refused(files.ForClients(), other))
	require.False(t, refused(other, files.latest().dial))
	require.False(t, refused(other, client.latest().dial))

	ofOld := s.newPeer(old, next).settings
	s.ca = next
	s.installPair(s.sign())
	require.False(t, refused(files.ForServers(), ofOld))
	s.write(s.names.Authorities, next.CertPEM)
	require.True(t, refused(files.ForServers(), ofOld))
	require.True(t, refused(ofOld, files.latest().dial))
	require.True(t, refused(ofOld, client.latest().dial))
	require.False(t, refused(files.ForServers(), other))
}

func TestHalfReplacedFilesKeepTheOldPairUntilBothMatch(t *testing.T) {
	s := newServerFixture(t)
	files := s.open()
	used := func() *big.Int { return files.latest().pair.chain[0].SerialNumber }
	first, second, third := used(), s.sign(), s.sign()
	s.write(s.names.Certificate, second.CertPEM)
	require.Equal(t, first, used())
	require.Empty(t, files.rejectedRenewals(renewalGrace), "a brief mismatch is not a problem")
	s.write(s.names.Key, second.KeyPEM)
	require.Equal(t, second.Cert.SerialNumber, used())
	s.write(s.names.Key, third.KeyPEM)
	require.Equal(t, second.Cert.SerialNumber, used())
	s.write(s.names.Certificate, third.CertPEM)
	require.Equal(t, third.Cert.SerialNumber, used())

	// The certificate now comes from another authority, and the file of authorities is replaced last.
	s.ca = testcluster.Sign(t, nil)
	fourth := s.sign()
	s.installPair(fourth)
	require.Equal(t, third.Cert.SerialNumber, used(), "the others do not trust the new one yet, as far as this server knows")
	s.write(s.names.Authorities, s.ca.CertPEM)
	require.Equal(t, fourth.Cert.SerialNumber, used())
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
		"half":           {func(s *serverFixture) { s.write(s.names.Key, s.sign().KeyPEM) }, []string{"server.pem", "server.key", "does not match"}},
		"a client's":     {func(s *serverFixture) { s.installPair(testcluster.Sign(s.t, s.ca)) }, []string{"server.pem", "lacks the URI oarlock://"}},
		"expired": {func(s *serverFixture) {
			s.installPair(s.sign(func(c *x509.Certificate) {
				c.NotBefore, c.NotAfter = s.clock.at.Add(-2*time.Hour), s.clock.at.Add(-time.Hour)
			}))
		}, []string{"certificate and key", "has expired"}},
		"another authority's": {func(s *serverFixture) {
			s.installPair(testcluster.Sign(s.t, testcluster.Sign(s.t, nil), asServer(s.t)))
		}, []string{"is not signed by an authority"}},
		"authorities without a certificate": {func(s *serverFixture) { s.write(s.names.Authorities, []byte("# none")) }, []string{"authorities", "ca.pem", "no certificate in PEM form"}},
		"authorities that did not sign":     {func(s *serverFixture) { s.write(s.names.Authorities, testcluster.Sign(s.t, nil).CertPEM) }, []string{"authorities files", "is not signed by an authority"}},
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

			s.installPair(s.sign())
			s.write(s.names.Authorities, s.ca.CertPEM)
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
	s.ca = testcluster.Sign(t, nil, func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now().Add(-day), ends })
	s.installPair(s.sign(func(c *x509.Certificate) { c.NotAfter = ends.Add(100 * day) }))
	s.write(s.names.Authorities, s.ca.CertPEM)
	w := s.newWatcher()
	require.Empty(t, s.checkAfter(w, 0))
	for _, left := range []int{30, 7, 1} { // The server's certificate expires after its authority.
		reported := s.checkAfter(w, ends.Add(-time.Duration(left)*day).Sub(s.clock.at))
		require.Contains(t, reported, s.names.Authorities+`: the authority "authority" expires on `+formatDate(ends)+fmt.Sprintf(", in less than %d day", left))
	}
	renewed := testcluster.Sign(t, nil, func(c *x509.Certificate) { c.NotAfter = ends.Add(1000 * day) })
	s.write(s.names.Authorities, s.ca.CertPEM, renewed.CertPEM)
	require.Empty(t, s.checkAfter(w, time.Minute))
	require.Empty(t, w.reported)
}

func TestCertificateFaultsAreReportedAtStart(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*x509.Certificate)
		words  []string
	}{
		"well":           {func(*x509.Certificate) {}, nil},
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
		s.write(s.names.Authorities, testcluster.Sign(t, nil).CertPEM)
		require.Contains(t, s.checkAfter(s.newWatcher(), 0), "is not signed by an authority")
	})
}

func TestCertificateIsParsedEvenIfTheRuntimeLeavesLeafUnset(t *testing.T) {
	t.Setenv("GODEBUG", "x509keypairleaf=0")
	s := newServerFixture(t)
	pair, err := tls.LoadX509KeyPair(s.names.Certificate, s.names.Key)
	require.NoError(t, err)
	if pair.Leaf != nil {
		t.Skip("this version of Go always sets the leaf of a certificate")
	}
	require.NotNil(t, s.open().latest().pair.certificate.Leaf)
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

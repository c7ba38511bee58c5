package config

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

	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// certificateClock is a time that tests set.
type certificateClock struct{ at time.Time }

func (c *certificateClock) now() time.Time { return c.at }

// signed is a certificate with its key in PEM form.
type signedPair struct {
	cert      *x509.Certificate
	key       *ecdsa.PrivateKey
	pem, keys []byte
}

// signPair makes a certificate for 127.0.0.1; change may make it a worse one. by is nil for an authority.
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

// asServer gives a certificate the URI of a cluster's servers.
func asServer(t *testing.T, c *Config) func(*x509.Certificate) {
	uri, err := url.Parse(ServerURI(c.Cluster))
	require.NoError(t, err)
	return func(cert *x509.Certificate) { cert.URIs = []*url.URL{uri} }
}

// oneServer is a configuration with TLS files that a test replaces.
type oneServer struct {
	t     *testing.T
	conf  *Config
	names TLS
	ca    *signedPair
	clock certificateClock
}

func newOneServer(t *testing.T) *oneServer {
	c, err := Generate(1, "data", 7101)
	require.NoError(t, err)
	dir := t.TempDir()
	s := &oneServer{
		t: t, conf: c, ca: signPair(t, nil, nil), clock: certificateClock{at: time.Now()},
		names: TLS{Certificate: filepath.Join(dir, "server.pem"), Key: filepath.Join(dir, "server.key"), Authorities: filepath.Join(dir, "ca.pem")},
	}
	c.TLS = s.names
	s.write(s.names.Authorities, s.ca.pem)
	s.put(s.sign(nil))
	return s
}

func (s *oneServer) write(name string, parts ...[]byte) {
	s.t.Helper()
	var all []byte
	for _, p := range parts {
		all = append(all, p...)
	}
	require.NoError(s.t, os.WriteFile(name+".new", all, 0o600))
	require.NoError(s.t, os.Rename(name+".new", name))
}

func (s *oneServer) sign(change func(*x509.Certificate)) *signedPair {
	s.t.Helper()
	uri := asServer(s.t, s.conf)
	return signPair(s.t, s.ca, func(c *x509.Certificate) {
		uri(c)
		if change != nil {
			change(c)
		}
	})
}

func (s *oneServer) put(p *signedPair) {
	s.t.Helper()
	s.write(s.names.Certificate, p.pem)
	s.write(s.names.Key, p.keys)
}

func (s *oneServer) open() *tlsFiles {
	s.t.Helper()
	files, err := s.conf.openTLS(s.conf.Members[0])
	require.NoError(s.t, err)
	files.now = s.clock.now
	return files
}

// other is the other side of a connection: a server of the same cluster that notes what it is shown.
type other struct {
	settings *tls.Config
	shown    *x509.Certificate
}

func (s *oneServer) other(ca *signedPair, trusts ...*signedPair) *other {
	s.t.Helper()
	p := signPair(s.t, ca, asServer(s.t, s.conf))
	pair, err := tls.X509KeyPair(p.pem, p.keys)
	require.NoError(s.t, err)
	trust := x509.NewCertPool()
	for _, one := range append(trusts, ca) {
		trust.AddCert(one.cert)
	}
	o := &other{}
	o.settings = &tls.Config{
		Certificates: []tls.Certificate{pair}, RootCAs: trust, ClientCAs: trust, ClientAuth: tls.RequireAndVerifyClientCert,
		VerifyConnection: func(state tls.ConnectionState) error {
			o.shown = state.PeerCertificates[0]
			return nil
		},
	}
	return o
}

// requireShown sees that one who accepts and one who calls show a certificate.
func (s *oneServer) requireShown(want *signedPair, accepting, calling *tls.Config) {
	s.t.Helper()
	o := s.other(s.ca)
	for _, sides := range [][2]*tls.Config{{accepting, o.settings}, {o.settings, calling}} {
		if sides[0] == nil || sides[1] == nil {
			continue
		}
		o.shown = nil
		accepted, called := meet(sides[0], sides[1])
		require.NoError(s.t, accepted)
		require.NoError(s.t, called)
		require.Equal(s.t, want.cert.SerialNumber, o.shown.SerialNumber)
	}
}

func TestRenewedCertificateIsShownAtTheNextHandshake(t *testing.T) {
	s := newOneServer(t)
	files := s.open()
	accept, dial, clients, err := s.conf.ServerTLS(s.conf.Members[0])
	require.NoError(t, err)
	own, err := ClientTLS(s.names)
	require.NoError(t, err)
	for range 3 {
		renewed := s.sign(nil)
		s.put(renewed)
		s.requireShown(renewed, files.forServers(), files.latest().dial)
		s.requireShown(renewed, files.forClients(), own)
		s.requireShown(renewed, accept, dial)
		s.requireShown(renewed, clients, nil)
	}
}

func TestRenewedAuthorityIsTrustedAtTheNextHandshake(t *testing.T) {
	s := newOneServer(t)
	files := s.open()
	client, err := openClientTLS(s.names)
	require.NoError(t, err)
	old, next := s.ca, signPair(t, nil, nil)
	other := s.other(next, old).settings
	refused := func(accepting, calling *tls.Config) bool {
		accepted, called := meet(accepting, calling)
		return accepted != nil && called != nil
	}
	require.True(t, refused(files.forServers(), other))
	require.True(t, refused(files.forClients(), other))
	require.True(t, refused(other, files.latest().dial))
	require.True(t, refused(other, client.latest().dial))

	// The new authority is added, then the certificates are signed anew, then the old one is taken out.
	s.write(s.names.Authorities, old.pem, next.pem)
	require.False(t, refused(files.forServers(), other))
	require.False(t, refused(files.forClients(), other))
	require.False(t, refused(other, files.latest().dial))
	require.False(t, refused(other, client.latest().dial))

	ofOld := s.other(old, next).settings
	s.ca = next
	s.put(s.sign(nil))
	require.False(t, refused(files.forServers(), ofOld))
	s.write(s.names.Authorities, next.pem)
	require.True(t, refused(files.forServers(), ofOld))
	require.True(t, refused(ofOld, files.latest().dial))
	require.True(t, refused(ofOld, client.latest().dial))
	require.False(t, refused(files.forServers(), other))
}

func TestHalfReplacedFilesKeepTheOldPairUntilBothMatch(t *testing.T) {
	s := newOneServer(t)
	files := s.open()
	used := func() *big.Int { return files.latest().pair.chain[0].SerialNumber }
	first, second, third := used(), s.sign(nil), s.sign(nil)
	s.write(s.names.Certificate, second.pem)
	require.Equal(t, first, used())
	require.Empty(t, files.unused(certificatePatience), "it lasts a moment, and is no trouble")
	s.write(s.names.Key, second.keys)
	require.Equal(t, second.cert.SerialNumber, used())
	s.write(s.names.Key, third.keys)
	require.Equal(t, second.cert.SerialNumber, used())
	s.write(s.names.Certificate, third.pem)
	require.Equal(t, third.cert.SerialNumber, used())

	// Another authority, and its file is the last one that is replaced.
	s.ca = signPair(t, nil, nil)
	fourth := s.sign(nil)
	s.put(fourth)
	require.Equal(t, third.cert.SerialNumber, used(), "the others do not trust the new one yet, as far as this server knows")
	s.write(s.names.Authorities, s.ca.pem)
	require.Equal(t, fourth.cert.SerialNumber, used())
	require.Empty(t, files.unused(0))
}

// watched is a server's certificateWatch with what it has told.
type watched struct {
	*certificateWatch
	told map[string]string
	news []string
}

func (s *oneServer) watch() *watched {
	w := &watched{told: make(map[string]string)}
	w.certificateWatch = &certificateWatch{files: s.open(), logger: slog.New(slog.DiscardHandler), tell: func(name string, trouble error) {
		switch {
		case trouble == nil:
			delete(w.told, name)
		case w.told[name] != trouble.Error(): // as server.SetTrouble does it
			w.told[name] = trouble.Error()
			w.news = append(w.news, trouble.Error())
		}
	}}
	return w
}

// after lets time pass, looks, and returns what was told of it.
func (s *oneServer) after(w *watched, d time.Duration) string {
	w.news = nil
	s.clock.at = s.clock.at.Add(d)
	w.look()
	return strings.Join(w.news, "\n")
}

func TestNewFilesThatCannotServeKeepTheOldOnesAndAreToldOnce(t *testing.T) {
	for name, c := range map[string]struct {
		change func(s *oneServer)
		words  []string
	}{
		"no certificate": {func(s *oneServer) { require.NoError(s.t, os.Remove(s.names.Certificate)) }, []string{"certificate and key", "server.pem", "no such file"}},
		"torn":           {func(s *oneServer) { s.write(s.names.Certificate, []byte("-----BEGIN CERTIFICATE-----\nMII")) }, []string{"server.pem", "failed to find"}},
		"half":           {func(s *oneServer) { s.write(s.names.Key, s.sign(nil).keys) }, []string{"server.pem", "server.key", "does not match"}},
		"a client's":     {func(s *oneServer) { s.put(signPair(s.t, s.ca, nil)) }, []string{"server.pem", "lacks the URI oarlock://"}},
		"expired": {func(s *oneServer) {
			s.put(s.sign(func(c *x509.Certificate) {
				c.NotBefore, c.NotAfter = s.clock.at.Add(-2*time.Hour), s.clock.at.Add(-time.Hour)
			}))
		}, []string{"certificate and key", "has expired"}},
		"another authority's":               {func(s *oneServer) { s.put(signPair(s.t, signPair(s.t, nil, nil), asServer(s.t, s.conf))) }, []string{"is not signed by an authority"}},
		"authorities without a certificate": {func(s *oneServer) { s.write(s.names.Authorities, []byte("# none")) }, []string{"authorities", "ca.pem", "no certificate in PEM form"}},
		"authorities that did not sign":     {func(s *oneServer) { s.write(s.names.Authorities, signPair(s.t, nil, nil).pem) }, []string{"authorities files", "is not signed by an authority"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newOneServer(t)
			w := s.watch()
			require.Empty(t, s.after(w, 0))
			used := w.files.latest()
			c.change(s)
			require.Empty(t, s.after(w, 0), "files are replaced one after the other")
			told := s.after(w, certificatePatience)
			for _, words := range append(c.words, "the old ones stay in use") {
				require.Contains(t, told, words)
			}
			require.Len(t, w.news, 1)
			require.Same(t, used, w.files.latest())
			require.Empty(t, s.after(w, time.Hour), "it is told once")
			require.Len(t, w.told, 1, "and the status still has it")

			s.put(s.sign(nil))
			s.write(s.names.Authorities, s.ca.pem)
			require.Empty(t, s.after(w, time.Second))
			require.Empty(t, w.told, "it is over")
			require.NotSame(t, used, w.files.latest())
		})
	}
}

func TestEndOfACertificateIsToldAtEachMarkOfItsLife(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		life  time.Duration
		marks []time.Duration // before the end
		words []string
	}{
		{365 * day, []time.Duration{30 * day, 7 * day, day}, []string{"in less than 30 days", "in less than 7 days", "in less than 1 day"}},
		{90 * day, []time.Duration{22*day + 12*time.Hour, 7 * day, day}, []string{"in less than 23 days", "in less than 7 days", "in less than 1 day"}},
		{day, []time.Duration{6 * time.Hour, 2 * time.Hour, 30 * time.Minute}, []string{"in less than 6h", "in less than 2h", "in less than 30m"}},
	} {
		t.Run(c.life.String(), func(t *testing.T) {
			s := newOneServer(t)
			s.clock.at = time.Now().Truncate(time.Second)
			end := s.clock.at.Add(c.life)
			s.put(s.sign(func(x *x509.Certificate) { x.NotBefore, x.NotAfter = s.clock.at, end }))
			w := s.watch()
			require.Empty(t, s.after(w, 0))
			for i, mark := range c.marks {
				require.Empty(t, s.after(w, end.Add(-mark-time.Second).Sub(s.clock.at)), "%s before the end", mark)
				told := s.after(w, time.Second)
				require.Contains(t, told, c.words[i])
				require.Contains(t, told, s.names.Certificate)
				require.Contains(t, told, date(end))
				require.Len(t, w.told, 1)
			}
			require.Empty(t, s.after(w, end.Sub(s.clock.at)))
			require.Contains(t, s.after(w, time.Second), "has expired")
			require.Empty(t, s.after(w, day))
			s.put(s.sign(func(x *x509.Certificate) { x.NotAfter = s.clock.at.Add(365 * day) }))
			require.Empty(t, s.after(w, time.Second))
			require.Empty(t, w.told)
		})
	}
}

func TestEndOfAnAuthorityIsToldUntilItWasRenewed(t *testing.T) {
	const day = 24 * time.Hour
	s := newOneServer(t)
	ends := time.Now().Add(400 * day).Truncate(time.Second)
	s.ca = signPair(t, nil, func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now().Add(-day), ends })
	s.put(s.sign(func(c *x509.Certificate) { c.NotAfter = ends.Add(100 * day) }))
	s.write(s.names.Authorities, s.ca.pem)
	w := s.watch()
	require.Empty(t, s.after(w, 0))
	for _, left := range []int{30, 7, 1} { // the server's certificate ends later than its authority
		told := s.after(w, ends.Add(-time.Duration(left)*day).Sub(s.clock.at))
		require.Contains(t, told, s.names.Authorities+`: the authority "authority" expires on `+date(ends)+fmt.Sprintf(", in less than %d day", left))
	}
	renewed := signPair(t, nil, func(c *x509.Certificate) { c.NotAfter = ends.Add(1000 * day) })
	s.write(s.names.Authorities, s.ca.pem, renewed.pem)
	require.Empty(t, s.after(w, time.Minute))
	require.Empty(t, w.told)
}

func TestServerSaysAtItsStartWhatOthersWillRefuse(t *testing.T) {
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
			s := newOneServer(t)
			s.put(s.sign(c.change))
			told := s.after(s.watch(), 0)
			if c.words == nil {
				require.Empty(t, told)
			}
			for _, words := range append(c.words, "") {
				require.Contains(t, told, words)
			}
		})
	}
	t.Run("names for clients", func(t *testing.T) {
		s := newOneServer(t)
		s.conf.Members[0].ClientAddress = "db.example:7102"
		require.Contains(t, s.after(s.watch(), 0), `is not valid for "db.example"; clients use that host to reach this server (member.1.client_address)`)
		s.conf.Members[0].ClientAddress = "0.0.0.0:7102"
		require.Empty(t, s.after(s.watch(), 0), "nobody calls it that")
	})
	t.Run("no address for clients", func(t *testing.T) {
		s := newOneServer(t)
		require.Empty(t, s.after(s.watch(), 0), "a program with a server of its own needs none")
		s.conf.Members = append(s.conf.Members, Member{ID: 2, Address: "127.0.0.1:7103", ClientAddress: "127.0.0.1:7104"})
		require.Contains(t, s.after(s.watch(), 0), "member.1.client_address: is missing, although other members have one")
	})
	t.Run("not the authority", func(t *testing.T) {
		s := newOneServer(t)
		s.write(s.names.Authorities, signPair(t, nil, nil).pem)
		require.Contains(t, s.after(s.watch(), 0), "is not signed by an authority")
	})
}

func TestServerWithAnExpiredCertificateStartsAndTakesTheRenewedOne(t *testing.T) {
	s := newOneServer(t)
	c := clusterOf(t, 1)
	c.Cluster, c.TLS, c.Log.Kind = s.conf.Cluster, s.names, LogMemory
	c.Members[0].ClientAddress = freeAddresses(t, 1)[0]
	s.put(s.sign(func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Unix(0, 0), time.Unix(1e9, 0) }))
	events := server.NewSubscription(1000)
	running, err := c.OpenServerWith(1, kv.New(), nil, func(o *server.Options) { o.Subscription = events })
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, running.Close()) })
	for e := range events.Events() {
		if e.Kind == server.EventTrouble {
			require.ErrorContains(t, e.Err, "has expired")
			break
		}
	}
	s.put(s.sign(nil))
	running.LookAtCertificates()
	dial, err := ClientDial(s.names)
	require.NoError(t, err)
	for _, address := range []string{c.Members[0].Address, c.Members[0].ClientAddress} {
		conn, err := dial(t.Context(), address)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}
}

func TestTLSFilesThatCannotBeReadAreMistakesOfTheConfiguration(t *testing.T) {
	s := newOneServer(t)
	require.NoError(t, os.Remove(s.names.Key))
	_, err := s.conf.openTLS(s.conf.Members[0])
	var wrong *Error
	require.ErrorAs(t, err, &wrong)
	require.Equal(t, "tls.certificate", wrong.Key)
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = ClientDial(s.names)
	require.ErrorContains(t, err, s.names.Key)
	_, err = ClientDial(TLS{Certificate: "c.pem"})
	require.ErrorContains(t, err, "specify all three")
	dial, err := ClientDial(TLS{})
	require.NoError(t, err)
	require.Nil(t, dial)
}

func TestCertificateIsReadWhereTheRuntimeLeavesItsLeafOut(t *testing.T) {
	t.Setenv("GODEBUG", "x509keypairleaf=0")
	s := newOneServer(t)
	pair, err := tls.LoadX509KeyPair(s.names.Certificate, s.names.Key)
	require.NoError(t, err)
	require.Nil(t, pair.Leaf, "the setting has no effect: this test shows nothing")
	_, _, _, err = s.conf.ServerTLS(s.conf.Members[0])
	require.NoError(t, err)
}

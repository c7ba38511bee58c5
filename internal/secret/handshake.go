package secret

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
)

// serversName is the common name of the servers' certificate. No client can have it, because of the space.
const serversName = "oarlock server"

// idProtocolPrefix and a secret's id make an application protocol that a caller offers, to say which secrets it has.
const idProtocolPrefix = wire.ALPN + "-id-"

// ErrOther reports that the two sides of a connection have no secret in common.
var ErrOther = errors.New("the server has another secret")

// ErrRevoked reports that a server refuses a token of its own secret. TLS cannot carry the reason, but only one is likely.
var ErrRevoked = errors.New("the token is probably revoked")

// Dial opens a connection to an address. It returns when ctx is done.
type Dial = func(ctx context.Context, address string) (net.Conn, error)

// sign returns a certificate for the key of v. It never expires (RFC 5280, section 4.1.2.5).
func (v value) sign(uris []*url.URL) (tls.Certificate, error) {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: v.name}, URIs: uris,
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, v.key.Public(), v.key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: v.key}, err
}

// indexOfServer returns the index of the value whose servers have the certificate's key, or -1.
func (s *Secret) indexOfServer(c *x509.Certificate) int {
	return slices.IndexFunc(s.values, func(v value) bool { return v.servers.Equal(c.PublicKey) })
}

// IsServer reports whether a certificate has the servers' key. s may be nil.
func (s *Secret) IsServer(c *x509.Certificate) bool { return s != nil && s.indexOfServer(c) >= 0 }

// IsLimited reports whether a certificate has the key of a Limited token. s must not be a token.
func (s *Secret) IsLimited(c *x509.Certificate) bool { return s.hasKeyOfName(c, Limited) }

func (s *Secret) hasKeyOfName(c *x509.Certificate, kind Kind) bool {
	return slices.ContainsFunc(s.values, func(v value) bool { return publicOf(v.clientKey(c.Subject.CommonName, kind)).Equal(c.PublicKey) })
}

// Accept returns the settings of a listener that admits servers and clients. Its certificate lists serverURI. After a
// handshake, the peer is a server if IsServer says so. Otherwise its certificate's only name is the true one of its token.
func (s *Secret) Accept(serverURI string) (*tls.Config, error) {
	uri, err := url.Parse(serverURI)
	if err := errors.Join(err, s.RefuseToken()); err != nil {
		return nil, err
	}
	certificates, ids := make([]tls.Certificate, len(s.values)), s.IDs()
	for i, v := range s.values {
		if certificates[i], err = v.sign([]*url.URL{uri}); err != nil {
			return nil, err
		}
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ClientAuth: tls.RequireAnyClientCert, SessionTicketsDisabled: true,
		VerifyConnection: s.verifyCaller,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			for _, label := range slices.Concat(hello.SupportedProtos, strings.Split(hello.ServerName, ".")) {
				if i := slices.Index(ids, strings.TrimPrefix(label, idProtocolPrefix)); i >= 0 {
					return &certificates[i], nil
				}
			}
			return &certificates[0], nil // The caller can then tell that the secret differs, which an alert would not show.
		},
	}, nil
}

func (s *Secret) verifyCaller(state tls.ConnectionState) error {
	c := state.PeerCertificates[0]
	if s.IsServer(c) {
		return nil
	}
	// The caller has signed the certificate itself, so it could choose any further name, and with it any right.
	hasOneName := len(state.PeerCertificates) == 1 && len(c.Extensions) == 0 && clientName.MatchString(c.Subject.CommonName)
	if !hasOneName || !s.hasKeyOfName(c, Limited) && !s.hasKeyOfName(c, Admin) {
		return errors.New("the caller has neither this cluster's secret nor one of its tokens")
	}
	return nil
}

// Over returns a Dial that adds TLS to the connections of plain. With orPlain, it dials again without TLS if the server does
// not speak it. If s is nil, it returns plain.
func (s *Secret) Over(plain Dial, orPlain bool) Dial {
	if s == nil {
		return plain
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		var first error
		for _, name := range s.serverNames(address) {
			raw, err := plain(ctx, address)
			if err != nil {
				return nil, cmp.Or(first, err)
			}
			progress.Note(ctx)
			conn, err := s.shakeHands(ctx, raw, name)
			_, isPlain := errors.AsType[tls.RecordHeaderError](err)
			switch {
			case err == nil:
				return conn, nil
			case isPlain && orPlain:
				return plain(ctx, address)
			case isPlain:
				return nil, fmt.Errorf("the server has no secret, but this side has one from %s; give the server the secret, "+
					"or connect without it: %w", s.source, err)
			case ctx.Err() != nil:
				return nil, cmp.Or(first, err)
			}
			first = cmp.Or(first, err)
		}
		return nil, first
	}
}

// serverNames returns the TLS names to try. A router chooses by the host's name. But a server of 0.11.0 finds the ids
// only in the name, and a router in front of it may know no other.
func (s *Secret) serverNames(address string) []string {
	ofIDs := strings.Join(append(s.IDs(), "oarlock"), ".")
	host, _, err := net.SplitHostPort(address)
	if _, notIP := netip.ParseAddr(host); err != nil || notIP == nil || host == "" { // TLS cannot name an IP address.
		return []string{ofIDs}
	}
	return []string{host, ofIDs}
}

// shakeHands closes raw if it fails.
func (s *Secret) shakeHands(ctx context.Context, raw net.Conn, serverName string) (net.Conn, error) {
	conn := tls.Client(raw, s.callSettings(serverName))
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close() // Nothing was sent that a failed close could lose.
		return nil, err
	}
	if s.values[0].isToken() {
		return tokenConn{conn, s.values[0].name}, nil
	}
	return conn, nil
}

// tokenConn explains the server's refusal of a token. In TLS 1.3, that arrives after the caller has finished its handshake.
type tokenConn struct {
	net.Conn
	name string
}

func (c tokenConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	// Package tls does not export the type of a received alert.
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" && alert.Err.Error() == badCertificate.Error() {
		err = fmt.Errorf("%w (%w): look for %q in `oarlock revoke`, and use a token with another name; "+
			"a server of 0.11.0 also refuses a token that was made without --admin",
			ErrRevoked, err, c.name)
	}
	return n, err
}

// NetConn returns the underlying connection, so that callers can set socket options.
func (c tokenConn) NetConn() net.Conn { return c.Conn }

// badCertificate is the alert with which a server refuses a caller (RFC 8446, section 6).
const badCertificate = tls.AlertError(42)

// callSettings returns the settings for one handshake, in which the caller answers with its key for the server's secret.
func (s *Secret) callSettings(serverName string) *tls.Config {
	shared, protocols := 0, []string{wire.ALPN}
	for _, id := range s.IDs() {
		protocols = append(protocols, idProtocolPrefix+id)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: serverName, NextProtos: protocols,
		InsecureSkipVerify: true, // VerifyConnection pins the key, and the handshake proves that the server has it.
		VerifyConnection: func(state tls.ConnectionState) error {
			if shared = s.indexOfServer(state.PeerCertificates[0]); shared < 0 {
				return fmt.Errorf("%w, or certificates; check that %s is for this cluster, and not from before a rotation", ErrOther, s.source)
			}
			return nil
		},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &s.values[shared].certificate, nil },
	}
}

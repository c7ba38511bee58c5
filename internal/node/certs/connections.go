package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Dial opens a connection to an address. It returns when ctx is done.
type Dial = func(ctx context.Context, address string) (net.Conn, error)

// ForServers returns the settings for a listener that accepts other servers. The settings pick up renewed certificates,
// keys and authorities. If f is nil, the result is nil.
func (f *Files) ForServers() *tls.Config {
	return f.listenerConfig(func(c *credentials) *tls.Config { return c.acceptServers })
}

// ForClients is like ForServers, for a listener that accepts clients.
func (f *Files) ForClients() *tls.Config {
	return f.listenerConfig(func(c *credentials) *tls.Config { return c.acceptClients })
}

func (f *Files) listenerConfig(pick func(*credentials) *tls.Config) *tls.Config {
	if f == nil {
		return nil
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if conn, ok := hello.Conn.(*revocableConn); ok {
				return conn.watchHandshake(pick(f.latest())), nil
			}
			return pick(f.latest()), nil
		},
	}
}

// Listen adds TLS to a listener, with the settings of ForServers or ForClients. A connection is closed when the peer's
// certificate is revoked. If f is nil, Listen returns plain.
func (f *Files) Listen(plain net.Listener, settings *tls.Config) net.Listener {
	if f == nil {
		return plain
	}
	if f.orPlain {
		return eitherListener{plain, f.revoked, settings}
	}
	return tls.NewListener(revocableListener{plain, f.revoked}, settings)
}

// Configs returns settings for callers that make their own connections. The settings follow renewals of the
// certificate, but keep the authorities that are active now.
func (f *Files) Configs() (acceptServers, dial, acceptClients *tls.Config) {
	active := f.active.Load()
	return f.withRenewals(active.acceptServers), f.withRenewals(active.dial), f.withRenewals(active.acceptClients)
}

// withRenewals returns a copy of settings that presents the latest certificate in each handshake.
func (f *Files) withRenewals(settings *tls.Config) *tls.Config {
	settings = settings.Clone()
	// Clear Certificates, because crypto/tls prefers it to GetCertificate if the peer sends no server name.
	settings.Certificates = nil
	verify := settings.VerifyConnection
	settings.VerifyConnection = func(state tls.ConnectionState) error {
		f.revoked.tryReload() // Reload here too: on a client, this callback runs before GetClientCertificate.
		return verify(state)
	}
	settings.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		return &f.latest().pair.certificate, nil
	}
	settings.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &f.latest().pair.certificate, nil
	}
	return settings
}

// Over returns a Dial that adds TLS to the connections of plain. If f is nil, it returns plain.
func (f *Files) Over(plain Dial) Dial {
	if f == nil {
		return plain
	}
	if f.secret != nil {
		return f.secret.Over(plain, f.orPlain)
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dialTLS(ctx, plain, address, f.latest().dial, f.revoked)
		if err == nil {
			return conn, nil
		}
		if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
			if skipped := f.active.Load().trust.skipped; skipped != "" {
				err = fmt.Errorf("%w; %s", err, skipped)
			}
		}
		if f.readMu.TryLock() {
			defer f.readMu.Unlock()
			if rejected := f.rejectedRenewals(0); len(rejected) > 0 {
				err = fmt.Errorf("%w; %w", err, errors.Join(rejected...))
			}
		}
		return nil, err
	}
}

// dialTLS connects and completes the handshake. The server's certificate must be valid for the host in address.
// revoked may be nil.
func dialTLS(ctx context.Context, dial Dial, address string, settings *tls.Config, revoked *revocations) (_ net.Conn, err error) {
	settings = settings.Clone()
	settings.NextProtos = []string{wire.ALPN}
	if settings.ServerName, _, err = net.SplitHostPort(address); err != nil {
		return nil, err
	}
	plain, err := dial(ctx, address)
	if err != nil {
		return nil, err
	}
	progress.Note(ctx)
	if revoked != nil {
		revocable := &revocableConn{Conn: plain, revoked: revoked}
		plain, settings = revocable, revocable.watchHandshake(settings)
	}
	conn := tls.Client(plain, settings)
	if err := conn.HandshakeContext(ctx); err != nil {
		if closeErr := plain.Close(); !errors.Is(closeErr, net.ErrClosed) {
			err = errors.Join(err, closeErr)
		}
		return nil, err
	}
	return conn, nil
}

// PresentsServerCertificate reports whether the listener at address presents the certificate of one of the cluster's
// servers. The caller needs no certificate, because a TLS server presents its own first. err is the
// error of the connection, which may fail after the certificate was presented.
func PresentsServerCertificate(ctx context.Context, dial Dial, address string, cluster raft.ClusterID) (presented bool, err error) {
	conn, err := dialTLS(ctx, dial, address, &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // The probe only inspects the certificate and sends no data.
		VerifyConnection: func(state tls.ConnectionState) error {
			presented = verifyPeer(state, cluster) == nil
			return nil
		},
	}, nil)
	if err == nil {
		_ = conn.Close() // No data was sent, so a failed close loses nothing.
	}
	return presented, err
}

// RequireServer returns an error unless conn, which a listener from Listen has accepted, comes from one of the cluster's servers.
func (f *Files) RequireServer(conn net.Conn) error {
	secure := FindTLS(conn)
	switch {
	case secure == nil && f.orPlain:
		return nil
	case secure == nil:
		return errors.New("the connection does not use TLS")
	case f.secret != nil:
		return f.requireSecret(secure.ConnectionState().PeerCertificates[0])
	}
	return verifyPeer(secure.ConnectionState(), f.owner.Cluster)
}

// FindTLS returns the outermost TLS layer of a connection, or nil. It looks through wrappers, such as those that the
// transport adds to client connections.
func FindTLS(conn net.Conn) *tls.Conn {
	for {
		switch c := conn.(type) {
		case *tls.Conn:
			return c
		case interface{ NetConn() net.Conn }:
			conn = c.NetConn()
		default:
			return nil
		}
	}
}

// verifyPeer returns an error unless the peer has presented the certificate of one of the cluster's servers.
func verifyPeer(state tls.ConnectionState, cluster raft.ClusterID) error {
	if len(state.PeerCertificates) == 0 {
		return errors.New("the peer presented no certificate")
	}
	return verifyServerURI(state.PeerCertificates[0], cluster)
}

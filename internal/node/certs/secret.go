package certs

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/raft"
)

// OfSecret returns the credentials of a server that has a secret instead of certificates. revoked is the path of the file of
// revoked names, which adds to the one beside the secret's file. With orPlain, the server also accepts and opens
// connections without TLS.
func OfSecret(s *secret.Secret, cluster raft.ClusterID, revoked string, orPlain bool) (*Files, error) {
	f := &Files{
		owner: Owner{Cluster: cluster}, now: time.Now, revoked: newRevocations(revoked), secret: s, orPlain: orPlain,
		newestPair: new(keyPair), newestTrust: new(authorities),
	}
	f.revoked.parse, f.revoked.also = parseRevokedTokens, s.RevokedFile()
	accept, err := s.Accept(ServerURI(cluster))
	if err := errors.Join(err, f.revoked.reload()); err != nil {
		return nil, err
	}
	f.active.Store(&credentials{pair: f.newestPair, trust: f.newestTrust, acceptServers: accept, acceptClients: accept})
	return f, nil
}

// requireSecret refuses the certificate of a token.
func (f *Files) requireSecret(c *x509.Certificate) error {
	if !f.secret.IsServer(c) {
		return fmt.Errorf("%w: the token of %q has connected as a server", secret.ErrToken, c.Subject.CommonName)
	}
	return nil
}

// rotationNote reminds the operator that a rotation is not finished, or returns "".
func (f *Files) rotationNote() string {
	if f.secret == nil || len(f.secret.IDs()) == 1 {
		return ""
	}
	return "two secrets are valid; once all servers and clients have the new one, restart each server without the old one"
}

// checkSecret is Check for a server with a secret, which is read once and never expires.
func (w *Watcher) checkSecret() {
	f := w.Files
	if active := f.active.Load(); active != w.logged {
		w.Logger.Info("secret in use", "ids", strings.Join(f.secret.IDs(), ","))
		w.logged = active
	}
	w.SetProblem("tls.revoked", f.revoked.report(w.Logger, nil))
	f.changedSecret.Store(new(f.secret.DescribeChange()))
	if f.orPlain {
		w.SetProblem("cluster.insecure", errors.New("cluster.insecure still lets anyone connect without the secret; once all "+
			"servers and clients have the secret or a token, restart each server without it"))
	}
	w.logNotes(f.Notes())
}

// eitherListener accepts connections with and without TLS.
type eitherListener struct {
	net.Listener
	revoked  *revocations
	settings *tls.Config
}

// Accept implements net.Listener. It reads nothing, so that a silent caller delays no other.
func (l eitherListener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &eitherConn{peekedConn: peekedConn{raw, bufio.NewReaderSize(raw, 1)}, listener: l}, nil
}

// peekedConn is a connection whose first bytes can be inspected.
type peekedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (c peekedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

// NetConn returns the underlying connection, so that callers can set socket options.
func (c peekedConn) NetConn() net.Conn { return c.Conn }

// tlsHandshakeRecord is the first byte of TLS. No message of oarlock begins with it.
const tlsHandshakeRecord = 0x16

// eitherConn waits for the caller's first byte at its first use, and adds TLS if that byte begins a handshake.
type eitherConn struct {
	peekedConn
	listener eitherListener

	once   sync.Once
	err    error // why the first byte did not arrive
	secure atomic.Pointer[tls.Conn]
}

func (c *eitherConn) choose() (net.Conn, error) {
	c.once.Do(func() {
		var first []byte
		if first, c.err = c.reader.Peek(1); c.err == nil && first[0] == tlsHandshakeRecord {
			c.secure.Store(tls.Server(&revocableConn{Conn: c.peekedConn, revoked: c.listener.revoked}, c.listener.settings))
		}
	})
	return c.NetConn(), c.err
}

// NetConn returns the TLS layer if there is one by now, and otherwise the plain connection. It never waits.
func (c *eitherConn) NetConn() net.Conn {
	if secure := c.secure.Load(); secure != nil {
		return secure
	}
	return c.peekedConn
}

// HandshakeContext is like the method of tls.Conn.
func (c *eitherConn) HandshakeContext(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { _ = c.Close() }) // choose then reports the error.
	conn, err := c.choose()
	stop()
	if secure, ok := conn.(*tls.Conn); ok {
		return secure.HandshakeContext(ctx)
	}
	return err
}

func (c *eitherConn) Read(p []byte) (int, error) {
	conn, err := c.choose()
	if err != nil {
		return 0, err
	}
	return conn.Read(p)
}

func (c *eitherConn) Write(p []byte) (int, error) {
	conn, err := c.choose()
	if err != nil {
		return 0, err
	}
	return conn.Write(p)
}

func (c *eitherConn) Close() error { return c.NetConn().Close() }

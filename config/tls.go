package config

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// ServerURI returns the URI that a server's certificate must list as a subject alternative name. A client's certificate
// must not list this URI: it would allow the client to connect to the ports reserved for traffic between servers.
func ServerURI(cluster raft.ClusterID) string { return "oarlock://" + cluster.String() + "/server" }

// ServerTLS reads a member's TLS files. It returns three TLS configurations: for accepting other servers, for
// connecting to them, and for accepting clients. Without TLS all three are nil. You need them only to run a server
// without OpenServer.
//
// Both sides of a connection must present a certificate signed by an authority in tls.authorities. A server's
// certificate must list both ServerURI and the host name or address used to reach the server.
//
// A renewed certificate takes effect for new connections. ServerTLS reads the certificate authorities only once,
// whereas OpenServer also reloads them. The error is an *Error.
func (c *Config) ServerTLS(m Member) (accept, dial, clients *tls.Config, err error) {
	files, err := c.openTLS(m)
	if err != nil || files == nil {
		return nil, nil, nil, err
	}
	used := files.used.Load()
	return files.following(used.accept), files.following(used.dial), files.following(used.clients), nil
}

// openTLS reads a member's TLS files; nil without TLS.
func (c *Config) openTLS(m Member) (*tlsFiles, error) {
	if !c.TLS.Enabled() {
		return nil, nil
	}
	return openTLSFiles(c.TLSFor(m), c.certificateOwner(m), time.Now, func(key string, err error) error {
		return &Error{File: c.path, Line: c.lines[key], Key: key, Text: err.Error(), Err: err}
	})
}

// ClientTLS reads a client's TLS files and returns the TLS settings for connecting to servers. It returns nil if t is
// empty. "{id}" in file names is not replaced.
//
// A renewed certificate takes effect for new connections. ClientTLS reads the certificate authorities only once,
// whereas ClientDial also reloads them.
func ClientTLS(t TLS) (*tls.Config, error) {
	files, err := openClientTLS(t)
	if err != nil || files == nil {
		return nil, err
	}
	return files.following(files.used.Load().dial), nil
}

// ClientDial returns a function for client.Options.Dial that connects with the TLS files of t. If t is empty, it
// returns nil, and the client uses plain TCP.
//
// Renewed files take effect for new connections. If new files cannot be used, the old ones stay in use, and connection
// errors mention the unusable files.
func ClientDial(t TLS) (func(ctx context.Context, address string) (net.Conn, error), error) {
	return new(Config).ClientDial(t)
}

func openClientTLS(t TLS) (*tlsFiles, error) {
	if t == (TLS{}) {
		return nil, nil
	}
	if !t.Enabled() {
		return nil, &Error{Text: fmt.Sprintf("a client needs a certificate (%q), its key (%q) and the authorities "+
			"(%q): specify all three",
			t.Certificate, t.Key, t.Authorities)}
	}
	return openTLSFiles(t, certificateOwner{}, time.Now, func(_ string, err error) error {
		return &Error{Text: err.Error(), Err: err} // without a key: the names need not come from a file that has them
	})
}

// call connects to a server with what the files have now.
func (f *tlsFiles) call(ctx context.Context, n Network, address string) (net.Conn, error) {
	conn, err := dialTLS(ctx, n, address, f.latest().dial)
	if err == nil {
		return conn, nil
	}
	if f.looking.TryLock() {
		defer f.looking.Unlock()
		if unused := f.unused(0); len(unused) > 0 {
			err = fmt.Errorf("%w; %w", err, errors.Join(unused...))
		}
	}
	return nil, err
}

// following returns a copy of settings that shows the certificate which the files have at each handshake.
func (f *tlsFiles) following(settings *tls.Config) *tls.Config {
	settings = settings.Clone()
	settings.Certificates = nil // crypto/tls prefers it to GetCertificate where the caller names no host
	settings.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		return &f.latest().pair.certificate, nil
	}
	settings.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &f.latest().pair.certificate, nil
	}
	return settings
}

// configs returns settings for accepting servers, for accepting clients, and for calling servers.
func (o certificateOwner) configs(pair *keyPair, trust *authorities) (accept, clients, dial *tls.Config) {
	clients = &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{pair.certificate},
		RootCAs:      trust.pool,
		ClientCAs:    trust.pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		// A session that is resumed would not be asked whether its certificate has expired, or whether its authority was
		// taken out.
		SessionTicketsDisabled: true,
	}
	accept, dial = clients.Clone(), clients.Clone()
	if o.isServer() {
		verify := func(state tls.ConnectionState) error {
			if len(state.PeerCertificates) == 0 {
				return errors.New("the peer presented no certificate")
			}
			return isServer(state.PeerCertificates[0], o.cluster)
		}
		accept.VerifyConnection, dial.VerifyConnection = verify, verify
	}
	return accept, clients, dial
}

func isServer(certificate *x509.Certificate, cluster raft.ClusterID) error {
	want := ServerURI(cluster)
	for _, uri := range certificate.URIs {
		if uri.String() == want {
			return nil
		}
	}
	return fmt.Errorf("the certificate of %q is not for a server of this cluster: it lacks the URI %s among its alternative names",
		certificate.Subject.CommonName, want)
}

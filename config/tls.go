package config

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// ServerURI returns the URI that a server's certificate must list as a subject alternative name. A client's certificate
// must not list this URI: it would allow the client to connect to the ports reserved for traffic between servers.
func ServerURI(cluster raft.ClusterID) string { return certs.ServerURI(cluster) }

// ServerTLS reads a member's TLS files. It returns three TLS configurations: for accepting other servers, for
// connecting to them, and for accepting clients. Without TLS all three are nil. You need them only to run a server
// without OpenServer.
//
// Both sides of a connection must present a certificate signed by an authority in tls.authorities. A server's
// certificate must list both ServerURI and the host name or address used to reach the server.
//
// A renewed certificate takes effect for new connections. ServerTLS reads the certificate authorities only once,
// whereas OpenServer also reloads them. A revoked certificate (docs/operate/secrets.md) is refused at the next handshake, but only
// OpenServer also closes its open connections. The error is an *Error.
func (c *Config) ServerTLS(m Member) (accept, dial, clients *tls.Config, err error) {
	if !c.TLS.Enabled() {
		return nil, nil, nil, nil
	}
	// Reloading the authorities would need InsecureSkipVerify and a callback. A program that replaced the callback would then lose
	// all verification.
	files, err := c.openServerTLS(m, c.TLSFor(m).pinned())
	if err != nil {
		return nil, nil, nil, err
	}
	accept, dial, clients = files.Configs()
	return accept, dial, clients, nil
}

// pinned returns paths that stay valid if the working directory changes. Every handshake reads the files again.
func (t TLS) pinned() TLS {
	if !t.Enabled() {
		return t
	}
	workdir.Pin(t.Authorities + certs.RevokedSuffix)
	return TLS{Certificate: workdir.Pin(t.Certificate), Key: workdir.Pin(t.Key), Authorities: workdir.Pin(t.Authorities)}
}

func (c *Config) openServerTLS(m Member, paths TLS) (*certs.Files, error) {
	return certs.Open(certs.Paths(paths), c.certificateOwner(m), func(key string, err error) error {
		return &Error{File: c.path, Line: c.lines[key], Key: key, Text: err.Error(), Err: err}
	})
}

// certificateOwner returns the requirements for a member's certificate.
func (c *Config) certificateOwner(m Member) certs.Owner {
	o := certs.Owner{Cluster: c.Cluster}
	acceptsClients := func(other Member) bool { return other.ClientAddress != "" }
	if !acceptsClients(m) && slices.ContainsFunc(c.Members, acceptsClients) {
		o.NoClients = c.invalid(memberKey(m.ID, "client_address"), "is missing, although other members have one: with TLS, "+
			"clients cannot connect to this server, even while it is leader; add it, and restart the server")
	}
	for _, a := range []struct{ key, address, usedBy string }{
		{"address", m.Address, "other servers"}, {"client_address", node.Dialable(m.ClientAddress), "clients"},
	} {
		if host, err := transport.HostOf(a.address); err == nil && host != "" {
			o.Hosts = append(o.Hosts, certs.Host{Name: host, Key: memberKey(m.ID, a.key), UsedBy: a.usedBy})
		}
	}
	return o
}

// ClientTLS reads a client's TLS files and returns the TLS settings for connecting to servers. It returns nil if t is
// empty. "{id}" in file names is not replaced.
//
// A renewed certificate takes effect for new connections. ClientTLS reads the certificate authorities only once,
// whereas ClientDial also reloads them.
func ClientTLS(t TLS) (*tls.Config, error) {
	files, err := openClientTLS(t.pinned())
	if err != nil || files == nil {
		return nil, err
	}
	_, dial, _ := files.Configs()
	return dial, nil
}

// ClientDial returns a function for client.Options.Dial that connects with the TLS files of t. If t is empty, it
// uses the secret or token in the environment. Without that, it returns nil, and the client uses plain TCP.
//
// Renewed files take effect for new connections. If new files cannot be used, the old ones stay in use, and connection
// errors mention the unusable files.
func ClientDial(t TLS) (func(ctx context.Context, address string) (net.Conn, error), error) {
	return new(Config).ClientDial(t)
}

// ClientDial is like the package-level ClientDial, but uses the configuration's secret and Network, if any.
func (c *Config) ClientDial(t TLS) (func(ctx context.Context, address string) (net.Conn, error), error) {
	files, err := openClientTLS(t.pinned())
	var shared *secret.Secret
	if t == (TLS{}) {
		shared, err = c.clientSecret()
	}
	if isDefault := files == nil && shared == nil && c.network == nil; err != nil || isDefault {
		return nil, err
	}
	plain := cmp.Or[Network](c.network, new(node.TCP)).Dial
	return shared.Over(files.Over(plain), c.Insecure), nil
}

// openClientTLS loads a client's TLS files from pinned paths. It returns nil if t is empty.
func openClientTLS(t TLS) (*certs.Files, error) {
	if t == (TLS{}) {
		return nil, nil
	}
	if !t.Enabled() {
		return nil, &Error{Text: fmt.Sprintf("a client needs a certificate (%q), its key (%q) and the authorities "+
			"(%q): specify all three",
			t.Certificate, t.Key, t.Authorities)}
	}
	return certs.Open(certs.Paths(t), certs.Owner{}, func(_ string, err error) error {
		return &Error{Text: err.Error(), Err: err} // The paths may come from flags, so the error names no configuration key.
	})
}

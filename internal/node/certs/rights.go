package certs

import (
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// AnyClient is the name that matches every certificate signed by a trusted authority.
const AnyClient = "*"

// Authorizer grants rights to clients by the names in their certificates. If it lists no name, the kind of a token decides.
type Authorizer struct {
	Cluster            raft.ClusterID
	Read, Write, Admin []string
	// Feed lists the clients that may read the feed, provided that they have the read right. Admin clients always may.
	Feed []string
	// Secret identifies the servers of a cluster that has no certificates. It is nil otherwise.
	Secret *secret.Secret
}

// Authorize implements server.Authorizer. A connection without TLS has full access if it comes from the server's own
// process, and none if it comes over TCP while clients are listed.
func (a *Authorizer) Authorize(conn net.Conn) server.Client {
	if len(a.Read)+len(a.Write)+len(a.Admin) == 0 && a.Secret != nil {
		return a.authorizeUnlisted(chainOf(conn))
	}
	secure := FindTLS(conn)
	if _, overTCP := conn.RemoteAddr().(*net.TCPAddr); secure == nil && !overTCP {
		return server.Client{Right: server.RightAdmin}
	}
	if secure == nil || len(secure.ConnectionState().PeerCertificates) == 0 {
		return server.Client{Right: server.RightNone}
	}
	chain := secure.ConnectionState().PeerCertificates
	if isServer(chain[0], a.Cluster, a.Secret) {
		// Give servers full access. Restricting a server would protect nothing: as leader, it can write anything to the log.
		return server.Client{Name: describe(chain[0]), Right: server.RightAdmin}
	}
	names := clientNames(chain[0])
	right := a.highestRight(names)
	credential := "the certificate of "
	if a.Secret != nil {
		credential = "the token of "
	}
	return server.Client{
		Name: credential + quoteNames(names), Right: right,
		NoFeed: right != server.RightAdmin && !matches(a.Feed, names),
	}
}

// authorizeUnlisted restricts only the tokens that were made without --admin. Callers without TLS need cluster.insecure.
func (a *Authorizer) authorizeUnlisted(chain []*x509.Certificate) server.Client {
	if len(chain) == 0 || !a.Secret.IsLimited(chain[0]) {
		return server.Client{Right: server.RightAdmin}
	}
	name := chain[0].Subject.CommonName
	return server.Client{
		Name:  fmt.Sprintf("the token of %q (not from `oarlock secret --client %s --admin`)", name, shell.Word(name)),
		Right: server.RightWrite, NoFeed: true,
	}
}

// isServer reports whether a certificate that has passed the handshake is a server's. s is nil with certificates.
func isServer(c *x509.Certificate, cluster raft.ClusterID, s *secret.Secret) bool {
	return verifyServerURI(c, cluster) == nil || s.IsServer(c)
}

func matches(list, names []string) bool {
	return slices.ContainsFunc(list, func(name string) bool { return name == AnyClient || slices.Contains(names, name) })
}

// highestRight returns the highest right granted to any of the names.
func (a *Authorizer) highestRight(names []string) server.Right {
	switch {
	case matches(a.Admin, names):
		return server.RightAdmin
	case matches(a.Write, names):
		return server.RightWrite
	case matches(a.Read, names):
		return server.RightRead
	}
	return server.RightNone
}

// clientNames returns a certificate's alternative names. The common name counts only if there are none, because an
// authority that checks alternative names may let the requester choose any common name.
func clientNames(c *x509.Certificate) (names []string) {
	names = append(append(names, c.DNSNames...), c.EmailAddresses...)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	for _, uri := range c.URIs {
		names = append(names, uri.String())
	}
	if len(names) == 0 && c.Subject.CommonName != "" {
		names = []string{c.Subject.CommonName}
	}
	return names
}

func quoteNames(names []string) string {
	if len(names) == 0 {
		return "a client without a name"
	}
	return `"` + strings.Join(names, `", "`) + `"`
}

package config

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Rights grants permissions to clients, which are identified by the names in their certificates. It corresponds to the
// [rights] table. Write includes Read, and Admin includes both. If all three lists are empty, every client has full
// access. Otherwise, unlisted clients have no access. A server's certificate always has full access.
type Rights struct {
	Read  []string
	Write []string
	Admin []string
}

// Limited reports whether access is restricted, that is, whether any client is listed.
func (r Rights) Limited() bool { return len(r.Read)+len(r.Write)+len(r.Admin) > 0 }

// everyClient stands for all certificates that an authority has signed.
const everyClient = "*"

// of returns the right of whoever has one of the names.
func (r Rights) of(names []string) server.Right {
	has := func(list []string) bool {
		return slices.ContainsFunc(list, func(one string) bool { return one == everyClient || slices.Contains(names, one) })
	}
	switch {
	case has(r.Admin):
		return server.RightAdmin
	case has(r.Write):
		return server.RightWrite
	case has(r.Read):
		return server.RightRead
	}
	return server.RightNone
}

// namesOf returns the names by which a certificate is known: its alternative names, or its common name if it has none. An
// authority that checks alternative names may leave the common name to whoever asks for the certificate.
func namesOf(c *x509.Certificate) (names []string) {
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

// authorizer gives clients the rights of the configuration.
type authorizer struct {
	rights  *Rights
	cluster raft.ClusterID
}

// authorizer returns nil if every client may do everything.
func (c *Config) authorizer() server.Authorizer {
	if !c.Rights.Limited() {
		return nil
	}
	rights := Rights{Read: slices.Clone(c.Rights.Read), Write: slices.Clone(c.Rights.Write), Admin: slices.Clone(c.Rights.Admin)}
	return authorizer{rights: &rights, cluster: c.Cluster}
}

// Authorize implements server.Authorizer. A connection without TLS is one of this process, because a configuration with
// rights has TLS.
func (a authorizer) Authorize(conn net.Conn) server.Client {
	secure, ok := conn.(*tls.Conn)
	if !ok {
		return server.Client{Right: server.RightAdmin}
	}
	shown := secure.ConnectionState().PeerCertificates
	if len(shown) == 0 {
		return server.Client{Right: server.RightNone}
	}
	if isServer(shown[0], a.cluster) == nil {
		// It can change the log itself, as a leader.
		return server.Client{Name: nameOf(shown[0]), Right: server.RightAdmin}
	}
	names := namesOf(shown[0])
	return server.Client{Name: "the certificate of " + quoted(names), Right: a.rights.of(names)}
}

func quoted(names []string) string {
	if len(names) == 0 {
		return "a client without a name"
	}
	return `"` + strings.Join(names, `", "`) + `"`
}

// rights finds what is wrong with the names of clients.
func (c *Config) rights() []error {
	var found []error
	owners := make(map[string]string)
	for _, list := range []struct {
		key   string
		names []string
	}{{"rights.read", c.Rights.Read}, {"rights.write", c.Rights.Write}, {"rights.admin", c.Rights.Admin}} {
		if len(list.names) > 0 && !c.TLS.Enabled() {
			found = append(found, c.wrong(list.key, "needs TLS: without certificates, servers cannot distinguish "+
				"clients; configure [tls]"))
		}
		for _, name := range list.names {
			switch {
			case strings.TrimSpace(name) == "" || strings.Contains(name, ","):
				found = append(found, c.wrong(list.key, "%q: a name cannot be empty or contain a comma", name))
			case owners[name] != "":
				found = append(found, c.wrong(list.key, "%q is already in %s: list each client once, under its highest permission", name, owners[name]))
			}
			owners[name] = list.key
		}
	}
	return found
}

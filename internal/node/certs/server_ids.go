package certs

import (
	"crypto/x509"
	"net"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// `oarlock certs` begins the common names of its authorities and of its servers with these texts.
const (
	AuthorityNamePrefix = "oarlock authority "
	ServerNamePrefix    = "server-"
)

// ServerOf returns the server for which `oarlock certs` has issued the other side's certificate, or 0.
func ServerOf(conn net.Conn) raft.ServerID {
	secure := FindTLS(conn)
	if secure == nil {
		return 0
	}
	chain := secure.ConnectionState().PeerCertificates
	if len(chain) == 0 {
		return 0
	}
	return issuedFor(chain[0])
}

// OwnServer is like ServerOf, for the certificate in use.
func (f *Files) OwnServer() raft.ServerID { return issuedFor(f.active.Load().pair.certificate.Leaf) }

// issuedFor ignores other authorities, because their "server-0" need not be server 0. c may be nil.
func issuedFor(c *x509.Certificate) raft.ServerID {
	if c == nil || len(c.URIs) == 0 || !strings.HasPrefix(c.Issuer.CommonName, AuthorityNamePrefix) {
		return 0
	}
	number, isServer := strings.CutPrefix(c.Subject.CommonName, ServerNamePrefix)
	id, err := strconv.ParseUint(number, 10, 64)
	if !isServer || err != nil {
		return 0
	}
	return raft.ServerID(id)
}

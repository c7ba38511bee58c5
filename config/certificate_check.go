package config

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// certificateOwner is who shows a certificate. The zero value is a client.
type certificateOwner struct {
	cluster raft.ClusterID
	called  []calledName
	closed  error // why no client can connect to this server, if clients can connect to others
}

// calledName is a host by which others call a server, and expect its certificate to name.
type calledName struct{ key, host, by string }

// certificateOwner returns what a member's certificate has to say.
func (c *Config) certificateOwner(m Member) certificateOwner {
	o := certificateOwner{cluster: c.Cluster}
	reachable := func(other Member) bool { return other.ClientAddress != "" }
	if !reachable(m) && slices.ContainsFunc(c.Members, reachable) {
		o.closed = c.wrong(memberKey(m.ID, "client_address"), "is missing, although other members have one: with TLS, "+
			"clients cannot connect to this server, even while it is leader; add it, and restart the server")
	}
	for _, a := range []struct{ key, address, by string }{
		{"address", m.Address, "other servers"}, {"client_address", dialable(m.ClientAddress), "clients"},
	} {
		if host, err := transport.HostOf(a.address); err == nil && host != "" {
			o.called = append(o.called, calledName{key: memberKey(m.ID, a.key), host: host, by: a.by})
		}
	}
	return o
}

func (o certificateOwner) isServer() bool { return !o.cluster.IsZero() }

// readPair reads a certificate and its key. A server's must be one of this cluster's servers.
func (o certificateOwner) readPair(names TLS, content [][]byte) (*keyPair, error) {
	pair, err := parsePair(names, content)
	if err == nil && o.isServer() {
		if err = isServer(pair.certificate.Leaf, o.cluster); err != nil {
			return nil, fmt.Errorf("%s: %w; use a certificate that has this URI", names.Certificate, err)
		}
	}
	return pair, err
}

// faults returns why the others refuse a certificate, each with the way out. They do not end a server: files may be
// put right while it runs, and the connections that it has go on.
func (o certificateOwner) faults(pair *keyPair, trust *authorities, now time.Time) (found []error) {
	leaf := pair.certificate.Leaf
	for _, one := range pair.chain {
		switch {
		case now.After(one.NotAfter):
			found = append(found, fmt.Errorf("%s has expired: it was valid until %s; replace the certificate and its key "+
				"(no restart is needed)", nameOf(one), date(one.NotAfter)))
		case now.Before(one.NotBefore):
			found = append(found, fmt.Errorf("%s is not valid before %s, but the clock of this machine shows %s: "+
				"correct the clock, or use a different certificate",
				nameOf(one), date(one.NotBefore), date(now)))
		}
	}
	if !o.isServer() {
		return found // its certificate and the servers' need not have the same authority
	}
	if err := signed(pair, trust, now, x509.ExtKeyUsageAny); err != nil {
		return append(found, fmt.Errorf("%s is not signed by an authority in tls.authorities: %w; add the "+
			"authority that signed it to that file, on all servers", nameOf(leaf), err))
	}
	for _, usage := range []struct {
		usage      x509.ExtKeyUsage
		name, when string
	}{
		{x509.ExtKeyUsageServerAuth, "serverAuth", "clients or other servers connect to it"},
		{x509.ExtKeyUsageClientAuth, "clientAuth", "it connects to other servers"},
	} {
		if signed(pair, trust, now, usage.usage) != nil {
			found = append(found, fmt.Errorf("%s lacks the extended key usage %s, so the server is refused when %s; "+
				"use a certificate with extendedKeyUsage = serverAuth, clientAuth", nameOf(leaf), usage.name, usage.when))
		}
	}
	for _, c := range o.called {
		if err := leaf.VerifyHostname(c.host); err != nil {
			found = append(found, fmt.Errorf("%s is not valid for %q; %s use that host to reach this server (%s), "+
				"so they refuse the certificate: %w; use a certificate that lists this host in its subject "+
				"alternative names", nameOf(leaf), c.host, c.by, c.key, err))
		}
	}
	return found
}

// signed says why the authorities have not signed a certificate for a use. Dates of the certificate itself do not
// count.
func signed(pair *keyPair, trust *authorities, now time.Time, usage x509.ExtKeyUsage) error {
	between := x509.NewCertPool()
	for _, one := range pair.chain[1:] {
		between.AddCert(one)
	}
	leaf := pair.certificate.Leaf
	if now.After(leaf.NotAfter) {
		now = leaf.NotAfter
	} else if now.Before(leaf.NotBefore) {
		now = leaf.NotBefore
	}
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: trust.pool, Intermediates: between, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage},
	})
	var invalid x509.CertificateInvalidError
	if errors.As(err, &invalid) && invalid.Cert != leaf {
		return fmt.Errorf("%s: %w", nameOf(invalid.Cert), err)
	}
	return err
}

// nameOf is a certificate in words.
func nameOf(c *x509.Certificate) string {
	kind := "the certificate"
	if c.IsCA {
		kind = "the authority"
	}
	name := cmp.Or(c.Subject.CommonName, c.Subject.String(), "serial number "+c.SerialNumber.Text(16))
	return fmt.Sprintf("%s %q", kind, name)
}

func date(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

package certs

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/raft"
)

// Owner describes the server that presents a certificate. The zero value describes a client.
type Owner struct {
	Cluster raft.ClusterID
	Hosts   []Host
	// NoClients explains why clients cannot connect to this server although they can connect to others. It is normally nil.
	NoClients error
}

// Host is a name by which a server is reached. The server's certificate must be valid for it.
type Host struct {
	Name   string
	Key    string // the configuration key that contains the name
	UsedBy string // "clients" or "other servers"
}

func (o Owner) isServer() bool { return !o.Cluster.IsZero() }

// ServerURI returns the URI that marks a certificate as belonging to one of the cluster's servers.
func ServerURI(cluster raft.ClusterID) string { return "oarlock://" + cluster.String() + "/server" }

func verifyServerURI(certificate *x509.Certificate, cluster raft.ClusterID) error {
	want := ServerURI(cluster)
	for _, uri := range certificate.URIs {
		if uri.String() == want {
			return nil
		}
	}
	return fmt.Errorf("the certificate of %q is not for a server of this cluster: it lacks the URI %s among its alternative names",
		certificate.Subject.CommonName, want)
}

var encryptedKey = regexp.MustCompile(`BEGIN ENCRYPTED PRIVATE KEY|Proc-Type: *4,ENCRYPTED`)

// ParseKeyPair is like tls.X509KeyPair, but its error is short, and says if the key is encrypted.
func ParseKeyPair(certificate, key []byte) (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(certificate, key)
	switch {
	case err == nil:
		return pair, nil
	case encryptedKey.Match(key):
		return pair, errors.New("the key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW_FILE`")
	}
	// Shorten the error, because it may list the type of every PEM block in the files.
	return pair, errors.New(smallfile.FirstLine(err.Error(), 2*smallfile.ExcerptBytesMax))
}

// parsePair parses a certificate chain and its key. A server's certificate must contain the cluster's ServerURI.
func (o Owner) parsePair(paths Paths, contents [][]byte) (*keyPair, error) {
	certificate, err := ParseKeyPair(contents[0], contents[1])
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", paths.Certificate, paths.Key, err)
	}
	p := &keyPair{certificate: certificate, skipped: skippedBlocks(paths.Certificate, contents[0], len(certificate.Certificate))}
	for _, der := range certificate.Certificate {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("certificate %s: %w", paths.Certificate, err)
		}
		p.chain = append(p.chain, cert)
	}
	p.certificate.Leaf = p.chain[0] // crypto/tls leaves Leaf unset under GODEBUG=x509keypairleaf=0.
	if o.isServer() {
		if err := verifyServerURI(p.certificate.Leaf, o.Cluster); err != nil {
			return nil, fmt.Errorf("%s: %w; use a certificate that has this URI, as from `oarlock certs DIR --renew --keep "+
				"--cluster NAME --members LIST` with this cluster's name", paths.Certificate, err)
		}
	}
	return p, nil
}

// faults returns the reasons for which peers will refuse a certificate, each with advice. A fault does not stop the
// server: existing connections keep working, and the files can be corrected while it runs.
func (o Owner) faults(pair *keyPair, trust *authorities, now time.Time) (found []error) {
	leaf := pair.certificate.Leaf
	for _, cert := range pair.chain {
		switch {
		case now.After(cert.NotAfter):
			found = append(found, fmt.Errorf("%s has expired: it was valid until %s; replace the certificate and its key "+
				"(no restart is needed)", describe(cert), formatDate(cert.NotAfter)))
		case now.Before(cert.NotBefore):
			found = append(found, fmt.Errorf("%s is not valid before %s, but the clock of this machine shows %s: "+
				"correct the clock, or use a different certificate",
				describe(cert), formatDate(cert.NotBefore), formatDate(now)))
		}
	}
	if !o.isServer() {
		return found // Skip the other checks: a client's authority may differ from the servers'.
	}
	if err := verifyChain(pair, trust, now, x509.ExtKeyUsageAny); err != nil {
		return append(found, fmt.Errorf("%s is not signed by an authority in tls.authorities: %w; add the "+
			"authority that signed it to that file, on all servers", describe(leaf), err))
	}
	for _, usage := range []struct {
		usage      x509.ExtKeyUsage
		name, when string
	}{
		{x509.ExtKeyUsageServerAuth, "serverAuth", "clients or other servers connect to it"},
		{x509.ExtKeyUsageClientAuth, "clientAuth", "it connects to other servers"},
	} {
		if verifyChain(pair, trust, now, usage.usage) != nil {
			found = append(found, fmt.Errorf("%s lacks the extended key usage %s, so the server is refused when %s; "+
				"use a certificate with extendedKeyUsage = serverAuth, clientAuth", describe(leaf), usage.name, usage.when))
		}
	}
	for _, c := range o.Hosts {
		if err := leaf.VerifyHostname(c.Name); err != nil {
			found = append(found, fmt.Errorf("%s is not valid for %q; %s use that host to reach this server (%s), "+
				"so they refuse the certificate: %w; use a certificate that lists this host in its subject "+
				"alternative names", describe(leaf), c.Name, c.UsedBy, c.Key, err))
		}
	}
	return found
}

// verifyChain returns an error unless a trusted authority has signed the certificate for the given usage. It ignores
// the validity period of the leaf, which faults reports separately.
func verifyChain(pair *keyPair, trust *authorities, now time.Time, usage x509.ExtKeyUsage) error {
	intermediates := x509.NewCertPool()
	for _, cert := range pair.chain[1:] {
		intermediates.AddCert(cert)
	}
	leaf := pair.certificate.Leaf
	if now.After(leaf.NotAfter) {
		now = leaf.NotAfter
	} else if now.Before(leaf.NotBefore) {
		now = leaf.NotBefore
	}
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: trust.pool, Intermediates: intermediates, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Cert != leaf {
		return fmt.Errorf("%s: %w", describe(invalid.Cert), err)
	}
	return err
}

// describe returns the name of a certificate for use in messages.
func describe(c *x509.Certificate) string {
	kind := "the certificate"
	if c.IsCA {
		kind = "the authority"
	}
	name := cmp.Or(c.Subject.CommonName, c.Subject.String(), "serial number "+c.SerialNumber.Text(16))
	return fmt.Sprintf("%s %q", kind, name)
}

func formatDate(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

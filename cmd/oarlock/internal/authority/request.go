package authority

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/raft"
)

// Request describes the certificate of a server or a client.
type Request struct {
	// Name is the name of the files, without .crt and .key.
	Name    string
	subject *x509.Certificate // has the names and the extended key usages
}

var (
	hostName   = regexp.MustCompile(`^(\*\.)?[\w-]+(\.[\w-]+)*\.?$`)
	clientName = regexp.MustCompile(`^\w[\w.@-]{0,63}$`)
)

// Server describes the certificate of a server that is reached by the given host names or IP addresses.
func Server(cluster raft.ClusterID, id raft.ServerID, hosts []string) (Request, error) {
	uri, err := url.Parse(certs.ServerURI(cluster))
	if err != nil {
		return Request{}, err
	}
	name := fmt.Sprintf("%s%d", certs.ServerNamePrefix, id)
	c := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, URIs: []*url.URL{uri},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, host := range hosts {
		switch ip, err := netip.ParseAddr(host); {
		case err == nil:
			c.IPAddresses = append(c.IPAddresses, ip.AsSlice())
		case hostName.MatchString(host):
			c.DNSNames = append(c.DNSNames, strings.TrimSuffix(host, "."))
		default:
			return Request{}, fmt.Errorf("%q is not a host name or an IP address; write it in ASCII, without a port", host)
		}
	}
	return Request{name, c}, nil
}

// Client describes the certificate of a client. name is the one that the table [rights] uses.
func Client(name string) (Request, error) {
	if !clientName.MatchString(name) {
		return Request{}, fmt.Errorf("%q is not a valid name for a client; use up to 64 letters, digits and characters of _.@-", name)
	}
	c := &x509.Certificate{Subject: pkix.Name{CommonName: name}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	return Request{certs.ClientFilePrefix + name, c}, nil
}

// Existing describes all certificates in the directory that are not those of an authority.
func (a *Authority) Existing() (requests []Request, err error) {
	names, err := a.names()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		pair, err := a.read(name)
		if err == nil && pair.Leaf.IsCA {
			continue
		}
		if err == nil { // Otherwise a stray file would be signed, whatever names it claims.
			err = pair.Leaf.CheckSignatureFrom(a.own.Leaf)
		}
		if err != nil {
			return nil, fmt.Errorf("cannot renew %s.crt: %w; name the certificates with --members or --client", a.Path(name), err)
		}
		requests = append(requests, Request{name, pair.Leaf})
	}
	return requests, nil
}

// Has reports whether the directory has a certificate or a key for the request. It fails if they do not fit the request.
func (a *Authority) Has(r Request) (bool, error) {
	names, err := a.names()
	if err != nil || !names[r.Name] {
		return false, err
	}
	if err := a.check(r); err != nil {
		return true, fmt.Errorf("cannot keep %s.crt: %w; nothing was changed. To replace it, add --renew --keep", a.Path(r.Name), err)
	}
	return true, nil
}

func (a *Authority) check(r Request) error {
	pair, err := a.read(r.Name)
	if err != nil {
		return err
	}
	for _, name := range namesOf(r.subject) {
		if !slices.Contains(namesOf(pair.Leaf), name) {
			return fmt.Errorf("it is not valid for %s", name)
		}
	}
	roots := x509.NewCertPool()
	roots.AddCert(a.own.Leaf)
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: r.subject.ExtKeyUsage})
	return err
}

func namesOf(c *x509.Certificate) []string {
	names := slices.Concat([]string{c.Subject.CommonName}, c.DNSNames, c.EmailAddresses)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	for _, uri := range c.URIs {
		if isCluster(uri) {
			names = append(names, "the cluster "+uri.Host)
		} else {
			names = append(names, uri.String())
		}
	}
	return names
}

// Package authority keeps a certificate authority in a directory, and signs the certificates of servers and clients.
package authority

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/node/datadir"
)

const (
	// Name is the name of the authority's files, without .crt and .key.
	Name = "ca"
	// DefaultLifetime is the lifetime of a server's or a client's certificate.
	DefaultLifetime = 365 * 24 * time.Hour

	lifetime = 10 * 365 * 24 * time.Hour
	// clockAllowance backdates a certificate, so that a machine whose clock is behind accepts it.
	clockAllowance = 5 * time.Minute
)

// Authority signs certificates, and stores them beside its own files.
type Authority struct {
	dir string
	own tls.Certificate
}

// Open reads the authority in dir. If mayCreate is true and dir has neither certificates nor keys, it creates one.
func Open(dir string, mayCreate bool) (a *Authority, created bool, err error) {
	a = &Authority{dir: dir}
	names, err := a.names()
	if err != nil {
		return nil, false, err
	}
	if created = mayCreate && len(names) == 0; created {
		if err := a.create(); err != nil {
			return nil, false, err
		}
	}
	a.own, err = a.read(Name)
	switch {
	case err != nil:
		return nil, false, fmt.Errorf("cannot use the authority in %s: %w; put its ca.crt and ca.key there, or name a new "+
			"directory for a new authority", dir, err)
	case !a.own.Leaf.IsCA || time.Now().After(a.own.Leaf.NotAfter):
		return nil, false, fmt.Errorf("%s.crt has expired or is not an authority; name a new directory for a new authority", a.Path(Name))
	}
	return a, created, nil
}

// Path returns the path of a certificate and its key, without .crt and .key.
func (a *Authority) Path(name string) string { return filepath.Join(a.dir, name) }

// names returns the names that have a certificate or a key in the directory.
func (a *Authority) names() (map[string]bool, error) {
	entries, err := os.ReadDir(a.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	names := make(map[string]bool)
	for _, entry := range entries {
		if kind := filepath.Ext(entry.Name()); kind == ".crt" || kind == ".key" {
			names[strings.TrimSuffix(entry.Name(), kind)] = true
		}
	}
	return names, nil
}

func (a *Authority) read(name string) (tls.Certificate, error) {
	certificate, err := os.ReadFile(a.Path(name) + ".crt")
	key, keyErr := os.ReadFile(a.Path(name) + ".key")
	if err := cmp.Or(err, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	pair, err := certs.ParseKeyPair(certificate, key)
	if err == nil { // crypto/tls leaves Leaf unset under GODEBUG=x509keypairleaf=0.
		pair.Leaf, err = x509.ParseCertificate(pair.Certificate[0])
	}
	return pair, err
}

func (a *Authority) create() error {
	if err := datadir.Dir(a.dir).Create(); err != nil {
		return err
	}
	// Each authority has its own name, because two of them share a file while one replaces the other.
	_, err := a.signAndWrite(Name, "", lifetime, &x509.Certificate{
		Subject: pkix.Name{CommonName: certs.AuthorityNamePrefix + rand.Text()[:8]},
		IsCA:    true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
	return err
}

// Terms say how Sign makes a certificate.
type Terms struct {
	// Valid is the lifetime. If it is 0, that is DefaultLifetime, or with Keep the lifetime of the replaced certificate.
	Valid time.Duration
	// Keep adds the names of the replaced certificate, apart from its cluster.
	Keep bool
}

// Sign writes a new key and certificate, which replace any with that name, and records both serial numbers. It returns
// when the certificate expires, which is no later than the authority does, and warnings about what was lost.
func (a *Authority) Sign(r Request, terms Terms) (expires time.Time, warnings []string, err error) {
	c := &x509.Certificate{
		Subject: r.subject.Subject, DNSNames: r.subject.DNSNames, IPAddresses: r.subject.IPAddresses, URIs: r.subject.URIs,
		EmailAddresses: r.subject.EmailAddresses, ExtKeyUsage: r.subject.ExtKeyUsage, KeyUsage: x509.KeyUsageDigitalSignature,
	}
	path, suffix := a.Path(r.Name), ".new-"+rand.Text()[:8]
	old, err := ReadCertificate(path + ".crt")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		warnings = append(warnings, fmt.Sprintf("the serial number and the names of the old %s.crt are lost: %v", path, err))
	}
	valid := terms.Valid
	if terms.Keep && old != nil && old.CheckSignatureFrom(a.own.Leaf) == nil { // A stray file may claim any name.
		addNames(c, old)
		valid = cmp.Or(valid, lifetimeOf(old))
	}
	if c, err = a.signAndWrite(r.Name, suffix, cmp.Or(valid, DefaultLifetime), c); err != nil {
		return time.Time{}, nil, err
	}
	if old != nil {
		warnings = a.losses(path+".crt", old, c, terms)
	}
	// Record first, because the renaming destroys the old number, and --revoke would miss a number without a record.
	if err := a.record(r.Name, old, c); err != nil {
		return time.Time{}, nil, errors.Join(err, os.Remove(path+".key"+suffix), os.Remove(path+".crt"+suffix))
	}
	for _, file := range []string{path + ".key", path + ".crt"} { // Servers keep the old pair until both files match.
		if err := os.Rename(file+suffix, file); err != nil {
			return time.Time{}, nil, err
		}
	}
	return c.NotAfter, warnings, datadir.Dir(a.dir).Sync()
}

// signAndWrite creates the files of a new key and its certificate, with a suffix after their names. It overwrites nothing.
func (a *Authority) signAndWrite(name, suffix string, valid time.Duration, c *x509.Certificate) (*x509.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	c.NotBefore, c.NotAfter, c.BasicConstraintsValid = now.Add(-clockAllowance), now.Add(valid), true
	signer := a.own
	if c.IsCA {
		signer = tls.Certificate{Leaf: c, PrivateKey: key}
	}
	if c.NotAfter.After(signer.Leaf.NotAfter) {
		c.NotAfter = signer.Leaf.NotAfter
	}
	certificate, err := x509.CreateCertificate(rand.Reader, c, signer.Leaf, key.Public(), signer.PrivateKey)
	if err == nil {
		c, err = x509.ParseCertificate(certificate)
	}
	if err != nil {
		return nil, fmt.Errorf("sign %s.crt: %w", a.Path(name), err)
	}
	encodedKey, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	keyFile := a.Path(name) + ".key" + suffix
	if err := createFile(keyFile, 0o600, &pem.Block{Type: "PRIVATE KEY", Bytes: encodedKey}); err != nil {
		return nil, err
	}
	if err := createFile(a.Path(name)+".crt"+suffix, 0o644, &pem.Block{Type: "CERTIFICATE", Bytes: certificate}); err != nil {
		return nil, errors.Join(err, os.Remove(keyFile))
	}
	return c, datadir.Dir(a.dir).Sync()
}

func createFile(path string, mode fs.FileMode, content *pem.Block) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	if err := errors.Join(pem.Encode(file, content), file.Sync(), file.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// Package authority keeps a certificate authority in a directory, and signs the certificates of servers and clients.
package authority

import (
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

	"github.com/oarlock/oarlock/internal/node/datadir"
)

const (
	// Name is the name of the authority's files, without .crt and .key.
	Name = "ca"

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
	pair, err := tls.LoadX509KeyPair(a.Path(name)+".crt", a.Path(name)+".key")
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
	return a.signAndWrite(Name, "", &x509.Certificate{
		Subject: pkix.Name{CommonName: "oarlock authority " + rand.Text()[:8]}, NotAfter: time.Now().Add(lifetime),
		IsCA: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
}

// Sign writes a new key and certificate, which replace any with that name. It returns when the certificate expires, which
// is no later than the authority does.
func (a *Authority) Sign(r Request, valid time.Duration) (time.Time, error) {
	c := &x509.Certificate{
		Subject: r.subject.Subject, DNSNames: r.subject.DNSNames, IPAddresses: r.subject.IPAddresses, URIs: r.subject.URIs,
		EmailAddresses: r.subject.EmailAddresses, ExtKeyUsage: r.subject.ExtKeyUsage, KeyUsage: x509.KeyUsageDigitalSignature,
		NotAfter: time.Now().Add(min(valid, time.Until(a.own.Leaf.NotAfter))),
	}
	path, suffix := a.Path(r.Name), ".new-"+rand.Text()[:8]
	if err := a.signAndWrite(r.Name, suffix, c); err != nil {
		return time.Time{}, err
	}
	for _, file := range []string{path + ".key", path + ".crt"} { // Servers keep the old pair until both files match.
		if err := os.Rename(file+suffix, file); err != nil {
			return time.Time{}, err
		}
	}
	return c.NotAfter, datadir.Dir(a.dir).Sync()
}

// signAndWrite creates the files of a new key and its certificate, with a suffix after their names. It overwrites nothing.
func (a *Authority) signAndWrite(name, suffix string, c *x509.Certificate) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	c.NotBefore, c.BasicConstraintsValid = time.Now().Add(-clockAllowance), true
	signer := a.own
	if c.IsCA {
		signer = tls.Certificate{Leaf: c, PrivateKey: key}
	}
	certificate, err := x509.CreateCertificate(rand.Reader, c, signer.Leaf, key.Public(), signer.PrivateKey)
	if err != nil {
		return fmt.Errorf("sign %s.crt: %w", a.Path(name), err)
	}
	encodedKey, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	keyFile := a.Path(name) + ".key" + suffix
	if err := createFile(keyFile, 0o600, &pem.Block{Type: "PRIVATE KEY", Bytes: encodedKey}); err != nil {
		return err
	}
	if err := createFile(a.Path(name)+".crt"+suffix, 0o644, &pem.Block{Type: "CERTIFICATE", Bytes: certificate}); err != nil {
		return errors.Join(err, os.Remove(keyFile))
	}
	return datadir.Dir(a.dir).Sync()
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

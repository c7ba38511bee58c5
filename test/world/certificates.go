//go:build linux

package world

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/secret"
)

// The names in the clients' certificates and tokens. The cluster's configuration grants rights by these names.
const (
	operatorName = "operator" // may administer
	serviceName  = "service"  // may write
	leakedName   = "leaked"   // may write, unless it is revoked
	readerName   = "reader"   // may only read
)

// authority signs all certificates of a run.
type authority struct {
	dir         string
	certificate *x509.Certificate
	key         ed25519.PrivateKey
}

func (a *authority) files(name string) config.TLS {
	path := filepath.Join(a.dir, name)
	return config.TLS{Certificate: path + ".crt", Key: path + ".key", Authorities: filepath.Join(a.dir, "authority.crt")}
}

func (w *world) createAuthority() {
	w.authority = &authority{dir: w.operator.Dir}
	w.authority.certificate, w.authority.key = w.issue("authority", &x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	})
	for _, name := range []string{operatorName, serviceName, leakedName, readerName} {
		w.issue(name, &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	}
	// Every command gets the operator's certificate, because all processes share the global variable that holds it.
	files := w.authority.files(operatorName)
	w.own(os.Setenv("OARLOCK_TLS_CERTIFICATE", files.Certificate))
	w.own(os.Setenv("OARLOCK_TLS_KEY", files.Key))
	w.own(os.Setenv("OARLOCK_TLS_AUTHORITIES", files.Authorities))
}

// certify gives a server a new key and certificate.
func (w *world) certify(s *server) {
	uri, err := url.Parse(config.ServerURI(s.cluster.id))
	w.own(err)
	w.issue(s.cluster.id.String()+"-"+s.String(), &x509.Certificate{
		IPAddresses: []net.IP{s.machine.IP}, DNSNames: []string{s.machine.HostName()}, URIs: []*url.URL{uri},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	})
}

// issue writes a new key and certificate. The validity period is long enough to cover any injected clock error. The first
// certificate, that of the authority, is self-signed.
func (w *world) issue(name string, template *x509.Certificate) (*x509.Certificate, ed25519.PrivateKey) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	w.own(err)
	template.Subject, template.NotBefore, template.NotAfter = pkix.Name{CommonName: name}, w.Time(0).AddDate(-1, 0, 0), w.Time(0).AddDate(9, 0, 0)
	parent, signer := w.authority.certificate, w.authority.key
	if parent == nil {
		parent, signer = template, private
	}
	signed, err := x509.CreateCertificate(rand.Reader, template, parent, public, signer)
	w.own(err)
	certificate, parseErr := x509.ParseCertificate(signed)
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	files := w.authority.files(name)
	w.own(errors.Join(parseErr, err,
		os.WriteFile(files.Certificate, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}), 0o600),
		os.WriteFile(files.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600)))
	return certificate, private
}

// token returns a client's token of the run's secret.
func (w *world) token(name string) client.Secret {
	servers, err := secret.FromEnvironment()
	w.own(err)
	token, err := servers.Token(name, secret.Limited)
	w.own(err)
	return client.Secret(token)
}

// revocationFiles returns the lists of revoked clients that the servers read.
func (w *world) revocationFiles() (paths []string) {
	if w.hasCertificates() {
		return []string{w.authority.files("").Authorities + ".revoked"}
	}
	for _, s := range w.cluster.servers {
		paths = append(paths, filepath.Join(s.dir(), "revoked"))
	}
	return paths
}

// changeCredentials renews the servers' certificates, if they have any, and revokes a connected client.
func (w *world) changeCredentials() {
	if w.hasCertificates() {
		for _, s := range w.cluster.servers {
			w.certify(s)
		}
	}
	w.injectFault()
	leaked := w.mustConnect(w.cluster, leakedName)
	defer leaked.close()
	w.requireServed(leaked, "a client before its revocation")
	if w.random.IntN(2) == 0 {
		w.must("revoke", "-c", w.cluster.file, leakedName)
	} else {
		for _, path := range w.revocationFiles() {
			w.own(os.WriteFile(path, []byte(leakedName+"\n"), 0o600))
		}
	}
	time.Sleep(5 * time.Second)
	if leaked.writeOnce(w.random.IntN(len(w.ledgers)), w.callMax()) == nil {
		w.fail(rulePolicy, "a revoked client can write", "the call has succeeded")
	}
	for _, path := range w.revocationFiles() {
		w.own(os.RemoveAll(path))
	}
	w.must("revoke", "--lift", "-c", w.cluster.file, leakedName)
}

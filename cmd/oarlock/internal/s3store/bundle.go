package s3store

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"

	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// bundleBytesMax limits the file of AWS_CA_BUNDLE. The bundle of all public authorities has about 200 KiB.
const bundleBytesMax = 4 << 20

// withBundle makes a transport also trust the authorities in a PEM file, unless path is empty. An unusable file is reported
// only if a certificate is refused: the variable may be meant for another program, and be wrong where archives work.
func withBundle(transport *http.Transport, path string) http.RoundTripper {
	if path == "" {
		return transport
	}
	if err := addAuthorities(transport.TLSClientConfig, path); err != nil {
		return lackingBundle{next: transport, why: err}
	}
	return transport
}

func addAuthorities(to *tls.Config, path string) error {
	bundle, err := smallfile.Read(path, bundleBytesMax)
	if err != nil {
		return err
	}
	pool := to.RootCAs
	if pool == nil {
		if pool, err = x509.SystemCertPool(); err != nil {
			return fmt.Errorf("cannot read the system's authorities: %w", err)
		}
	}
	if !pool.AppendCertsFromPEM(bundle) {
		return fmt.Errorf("%s contains no certificate in PEM format", path)
	}
	to.RootCAs = pool
	return nil
}

// lackingBundle adds to the refusal of a certificate why the file of AWS_CA_BUNDLE was not used.
type lackingBundle struct {
	next http.RoundTripper
	why  error
}

// RoundTrip implements http.RoundTripper.
func (t lackingBundle) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(r)
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		// Do not wrap t.why: callers take fs.ErrNotExist for a missing object.
		err = fmt.Errorf("%w; AWS_CA_BUNDLE is not used: %s", err, t.why.Error())
	}
	return response, err
}

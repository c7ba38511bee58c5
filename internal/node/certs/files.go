// Package certs loads the TLS files of a server or a client, reloads them when they are renewed, reports their problems,
// and derives a client's rights from its certificate.
package certs

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// fileBytesMax limits each TLS file. The bundle of all public authorities has about 200 KiB.
const fileBytesMax = 4 << 20

// Paths names the PEM files of one server or client.
type Paths struct{ Certificate, Key, Authorities string }

// credentials are the certificate that one side of a connection presents and the authorities that it trusts. A value
// is immutable; a renewal replaces it.
type credentials struct {
	pair  *keyPair
	trust *authorities

	acceptServers, acceptClients, dial *tls.Config
}

// keyPair is a certificate with its key.
type keyPair struct {
	certificate tls.Certificate     // with Leaf set
	chain       []*x509.Certificate // the leaf and its intermediate authorities
	skipped     string              // see skippedBlocks
}

// authorities are the certificates that may sign the other side's certificate.
type authorities struct {
	pool    *x509.CertPool
	certs   []*x509.Certificate
	skipped string // see skippedBlocks
}

// Files are the TLS files of a running server or client. Each handshake reads them again, because tools that renew
// certificates replace the files without notifying the process.
//
// A renewal changes up to three files, so a read may see only a part of it. Files therefore considers all combinations
// of the newest and the active key pair with the newest and the active authorities, and activates the combination with
// the fewest faults. Newer files that were not activated are considered again at the next read.
type Files struct {
	paths Paths
	owner Owner
	now   func() time.Time

	active  atomic.Pointer[credentials]
	revoked *revocations
	secret  *secret.Secret // replaces the certificate and the authorities; nil unless the value comes from OfSecret
	orPlain bool           // see OfSecret
	// changedSecret is the note that the secret's file no longer has the secret in use.
	changedSecret atomic.Pointer[string]

	readMu      sync.Mutex // held while the files are read; guards the fields below
	pairFiles   fileSet
	trustFiles  fileSet
	newestPair  *keyPair     // the newest key pair that could be parsed
	newestTrust *authorities // the newest authorities that could be parsed
}

// Open reads the files for the first time. It passes each error through wrap, together with the configuration key of
// the unusable file.
func Open(paths Paths, owner Owner, wrap func(key string, err error) error) (*Files, error) {
	f := &Files{
		paths: paths, owner: owner, now: time.Now, revoked: newRevocations(paths.Authorities + RevokedSuffix),
		pairFiles:  fileSet{configKey: "tls.certificate", paths: []string{paths.Certificate, paths.Key}},
		trustFiles: fileSet{configKey: "tls.authorities", paths: []string{paths.Authorities}},
	}
	f.parseChanged()
	var failed error
	for _, set := range []*fileSet{&f.pairFiles, &f.trustFiles} {
		if set.fault != nil {
			failed = errors.Join(failed, wrap(set.configKey, set.fault))
		}
	}
	// Fail if the revocation list is unreadable: starting without it would accept a leaked certificate again.
	if err := f.revoked.reload(); err != nil && failed == nil {
		failed = wrap(f.trustFiles.configKey, err)
	}
	if failed != nil {
		return nil, failed
	}
	f.activate(f.newestPair, f.newestTrust)
	return f, nil
}

// latest returns the credentials for the next handshake. It reloads the files unless another handshake is already
// reading them, so a hung file system delays only one handshake.
func (f *Files) latest() *credentials {
	if f.readMu.TryLock() {
		defer f.readMu.Unlock()
		f.reload()
	}
	f.revoked.tryReload()
	return f.active.Load()
}

// reload reads the files and activates their contents, unless they have more faults than the active credentials. The
// caller holds f.readMu.
func (f *Files) reload() {
	f.parseChanged()
	active := f.active.Load()
	if active.pair == f.newestPair && active.trust == f.newestTrust {
		return
	}
	best, fewest := active, -1
	for _, c := range []credentials{
		{pair: f.newestPair, trust: f.newestTrust},
		{pair: f.newestPair, trust: active.trust},
		{pair: active.pair, trust: f.newestTrust},
		*active,
	} {
		if n := len(f.owner.faults(c.pair, c.trust, f.now())); fewest < 0 || n < fewest {
			best, fewest = &c, n
		}
	}
	if best.pair != active.pair || best.trust != active.trust {
		f.activate(best.pair, best.trust)
	}
}

// rejectedRenewals returns an error for each replaced file that is not active. It ignores files that changed less than
// grace ago, because the files do not match for a moment during a renewal. The caller holds f.readMu.
func (f *Files) rejectedRenewals(grace time.Duration) (rejected []error) {
	active, now := f.active.Load(), f.now()
	for _, set := range []struct {
		*fileSet
		name   string
		active bool
		pair   *keyPair // the key pair to check against the newest authorities
	}{
		{&f.pairFiles, "certificate and key", active.pair == f.newestPair, f.newestPair},
		{&f.trustFiles, "authorities", active.trust == f.newestTrust, active.pair},
	} {
		fault := set.fault
		if fault == nil && !set.active {
			fault = errors.Join(f.owner.faults(set.pair, f.newestTrust, now)...)
		}
		if fault != nil && now.Sub(set.changedAt) >= grace {
			rejected = append(rejected, fmt.Errorf("the %s files were replaced but cannot be used, so the old ones stay in "+
				"use: %w", set.name, fault))
		}
	}
	return rejected
}

// parseChanged parses the files whose contents have changed.
func (f *Files) parseChanged() {
	if contents, changed := f.pairFiles.readIfChanged(f.now()); changed {
		pair, err := f.owner.parsePair(f.paths, contents)
		f.pairFiles.fault = err
		if err == nil {
			f.newestPair = pair
		}
	}
	if contents, changed := f.trustFiles.readIfChanged(f.now()); changed {
		trust, err := parseAuthorities(f.paths.Authorities, contents[0])
		f.trustFiles.fault = err
		if err == nil {
			f.newestTrust = trust
		}
	}
}

// activate makes new connections use the given key pair and authorities.
func (f *Files) activate(pair *keyPair, trust *authorities) {
	c := &credentials{pair: pair, trust: trust}
	c.acceptClients = &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{pair.certificate},
		RootCAs:      trust.pool,
		ClientCAs:    trust.pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		// A resumed session would skip the checks for an expired certificate and for a removed authority.
		SessionTicketsDisabled: true,
		VerifyConnection:       func(state tls.ConnectionState) error { return f.revoked.check(state.PeerCertificates) },
	}
	c.acceptServers, c.dial = c.acceptClients.Clone(), c.acceptClients.Clone()
	if f.owner.isServer() {
		verify := func(state tls.ConnectionState) error {
			return cmp.Or(verifyPeer(state, f.owner.Cluster), f.revoked.check(state.PeerCertificates))
		}
		c.acceptServers.VerifyConnection, c.dial.VerifyConnection = verify, verify
	}
	f.active.Store(c)
}

// fileSet is a list of files that are only valid together, such as a certificate and its key.
type fileSet struct {
	configKey string // the configuration key of the first file
	paths     []string
	contents  [][]byte // each file's contents at the last read
	readError string   // the error of the last read; empty if it succeeded
	fault     error    // why the contents cannot be used, or nil
	changedAt time.Time
}

// readIfChanged returns the contents of the files if they could be read and differ from the last read.
func (s *fileSet) readIfChanged(now time.Time) (contents [][]byte, changed bool) {
	var failed error
	readError := ""
	for _, path := range s.paths {
		content, err := readFile(path)
		if err != nil && failed == nil {
			failed, readError = err, err.Error()
		}
		contents = append(contents, content)
	}
	if readError == s.readError && slices.EqualFunc(contents, s.contents, bytes.Equal) {
		return nil, false
	}
	s.contents, s.readError, s.changedAt = contents, readError, now
	if failed != nil {
		s.fault = fmt.Errorf("cannot read the file: %w", failed)
		return nil, false
	}
	return contents, true
}

// parseAuthorities parses all certificates in a PEM file and ignores its other blocks.
func parseAuthorities(path string, content []byte) (*authorities, error) {
	a := &authorities{pool: x509.NewCertPool()}
	var invalid error
	for rest := content; ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			invalid = errors.New(smallfile.Excerpt(err.Error())) // Shorten the error, because it may quote the file.
			continue
		}
		a.certs = append(a.certs, cert)
		a.pool.AddCert(cert)
	}
	a.skipped = skippedBlocks(path, content, len(a.certs))
	if len(a.certs) == 0 {
		if invalid == nil && a.skipped != "" {
			invalid = errors.New(a.skipped)
		}
		return nil, errors.Join(fmt.Errorf("authorities: %s contains no certificate in PEM format", path), invalid)
	}
	return a, nil
}

package config

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// credentials are what one side of a TLS connection shows and trusts. They are never changed, but replaced.
type credentials struct {
	pair  *keyPair
	trust *authorities

	accept, clients, dial *tls.Config
}

// keyPair is a certificate with its key.
type keyPair struct {
	certificate tls.Certificate     // Leaf is set
	chain       []*x509.Certificate // Leaf and the authorities between it and the root
}

// authorities are who may sign the other side's certificate.
type authorities struct {
	pool  *x509.CertPool
	certs []*x509.Certificate
}

// tlsFiles are the TLS files of one server or client while it runs. They are read again at each handshake: tools that
// renew certificates replace the files and tell nobody.
//
// Certificate and key are two files, and a new authority is a third one, so that some looks find half of a change. Of
// the newest pair and the one in use, with the newest authorities and those in use, the combination that has the
// fewest faults is taken. What is not taken stays a candidate.
type tlsFiles struct {
	names TLS
	owner certificateOwner
	now   func() time.Time

	used atomic.Pointer[credentials]

	looking    sync.Mutex // held while the files are read
	pairFiles  watchedFiles
	trustFiles watchedFiles
	pair       *keyPair     // the newest that could be read
	trust      *authorities // the newest that could be read
}

// openTLSFiles reads the files for the first time. Each error is one of wrong, with the key of the file that cannot
// be used.
func openTLSFiles(
	names TLS, owner certificateOwner, now func() time.Time, wrong func(key string, err error) error,
) (*tlsFiles, error) {
	f := &tlsFiles{
		names: names, owner: owner, now: now,
		pairFiles:  watchedFiles{key: "tls.certificate", paths: []string{names.Certificate, names.Key}},
		trustFiles: watchedFiles{key: "tls.authorities", paths: []string{names.Authorities}},
	}
	f.looking.Lock()
	defer f.looking.Unlock()
	f.read()
	var found error
	for _, w := range []*watchedFiles{&f.pairFiles, &f.trustFiles} {
		if w.fault != nil {
			found = errors.Join(found, wrong(w.key, w.fault))
		}
	}
	if found != nil {
		return nil, found
	}
	f.used.Store(f.make(f.pair, f.trust))
	return f, nil
}

// latest returns what the next handshake is to use. It reads the files, unless another handshake does so now: a file
// system that hangs delays one handshake and not all.
func (f *tlsFiles) latest() *credentials {
	if f.looking.TryLock() {
		defer f.looking.Unlock()
		f.look()
	}
	return f.used.Load()
}

// look reads the files and takes what is in them, if it is not worse than what is in use. The caller holds f.looking.
func (f *tlsFiles) look() {
	f.read()
	used := f.used.Load()
	if used.pair == f.pair && used.trust == f.trust {
		return
	}
	best, fewest := used, -1
	for _, c := range []credentials{
		{pair: f.pair, trust: f.trust}, {pair: f.pair, trust: used.trust}, {pair: used.pair, trust: f.trust}, *used,
	} {
		if n := len(f.owner.faults(c.pair, c.trust, f.now())); fewest < 0 || n < fewest {
			best, fewest = &c, n
		}
	}
	if best.pair != used.pair || best.trust != used.trust {
		f.used.Store(f.make(best.pair, best.trust))
	}
}

// unused says which files are not in use although they are newer, for at least patience: while files are replaced
// there are moments in which they do not match. The caller holds f.looking.
func (f *tlsFiles) unused(patience time.Duration) (why []error) {
	used, now := f.used.Load(), f.now()
	for _, w := range []struct {
		*watchedFiles
		what  string
		taken bool
		pair  *keyPair // with which the newest authorities do not go together
	}{
		{&f.pairFiles, "certificate and key", used.pair == f.pair, f.pair},
		{&f.trustFiles, "authorities", used.trust == f.trust, used.pair},
	} {
		fault := w.fault
		if fault == nil && !w.taken {
			fault = errors.Join(f.owner.faults(w.pair, f.trust, now)...)
		}
		if fault != nil && now.Sub(w.since) >= patience {
			why = append(why, fmt.Errorf("the %s files were replaced but cannot be used, so the old ones stay in "+
				"use: %w", w.what, fault))
		}
	}
	return why
}

// read reads the files that have changed.
func (f *tlsFiles) read() {
	if content, changed := f.pairFiles.read(f.now()); changed {
		pair, err := f.owner.readPair(f.names, content)
		if f.pairFiles.fault = err; err == nil {
			f.pair = pair
		}
	}
	if content, changed := f.trustFiles.read(f.now()); changed {
		trust, err := readAuthorities(f.names.Authorities, content[0])
		if f.trustFiles.fault = err; err == nil {
			f.trust = trust
		}
	}
}

// make prepares the settings of connections.
func (f *tlsFiles) make(pair *keyPair, trust *authorities) *credentials {
	c := &credentials{pair: pair, trust: trust}
	c.accept, c.clients, c.dial = f.owner.configs(pair, trust)
	return c
}

// forServers returns settings for a listener of other servers that follow the files; nil without files.
func (f *tlsFiles) forServers() *tls.Config {
	return f.accepting(func(c *credentials) *tls.Config { return c.accept })
}

// forClients is forServers for a listener of clients.
func (f *tlsFiles) forClients() *tls.Config {
	return f.accepting(func(c *credentials) *tls.Config { return c.clients })
}

func (f *tlsFiles) accepting(which func(*credentials) *tls.Config) *tls.Config {
	if f == nil {
		return nil
	}
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return which(f.latest()), nil },
	}
}

// watchedFiles are files that belong together.
type watchedFiles struct {
	key     string // that names the first of them
	paths   []string
	content [][]byte // when they were last read
	failure string   // of reading them
	fault   error    // why their content cannot be used; nil: it can
	since   time.Time
}

// read returns the files' content if it has changed.
func (w *watchedFiles) read(now time.Time) (content [][]byte, changed bool) {
	var failed error
	failure := ""
	for _, path := range w.paths {
		one, err := os.ReadFile(path)
		if err != nil && failed == nil {
			failed, failure = err, err.Error()
		}
		content = append(content, one)
	}
	same := func() bool {
		for i := range content {
			if !bytes.Equal(content[i], w.content[i]) {
				return false
			}
		}
		return true
	}
	if w.content != nil && failure == w.failure && same() {
		return nil, false
	}
	w.content, w.failure, w.since = content, failure, now
	if failed != nil {
		w.fault = fmt.Errorf("cannot read the file: %w", failed)
		return nil, false
	}
	return content, true
}

// parsePair reads a certificate with the chain behind it, and its key.
func parsePair(names TLS, content [][]byte) (*keyPair, error) {
	certificate, err := tls.X509KeyPair(content[0], content[1])
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", names.Certificate, names.Key, err)
	}
	p := &keyPair{certificate: certificate}
	for _, der := range certificate.Certificate {
		one, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("certificate %s: %w", names.Certificate, err)
		}
		p.chain = append(p.chain, one)
	}
	p.certificate.Leaf = p.chain[0] // which crypto/tls leaves out under GODEBUG=x509keypairleaf=0
	return p, nil
}

// readAuthorities reads all certificates of a file. What is in there beside them does not count.
func readAuthorities(name string, content []byte) (*authorities, error) {
	a := &authorities{pool: x509.NewCertPool()}
	var wrong error
	for {
		var block *pem.Block
		if block, content = pem.Decode(content); block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			continue
		}
		one, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			wrong = errors.Join(wrong, err)
			continue
		}
		a.certs = append(a.certs, one)
		a.pool.AddCert(one)
	}
	if len(a.certs) == 0 {
		return nil, errors.Join(fmt.Errorf("authorities: %s contains no certificate in PEM format", name), wrong)
	}
	return a, nil
}

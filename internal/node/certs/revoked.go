package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/revocation"
)

const (
	// RevokedSuffix is appended to the path of the authorities file to name the file of revoked names. That path is not
	// a setting, so that an operator can revoke a leaked certificate without preparation or a restart
	// (design/operations.md#revocation).
	RevokedSuffix = ".revoked"
	// revokedInterval is how often the file of revoked names is read while there are open connections.
	revokedInterval = time.Second
	// acceptedMax limits the names that are remembered for fileNameNote.
	acceptedMax = 1 << 14
)

// revocations watches the file of revoked names, and closes the connections to the peers that it lists.
type revocations struct {
	path     string
	also     string // a second file, which only a server with a secret has, and never writes; or ""
	interval time.Duration
	parse    func(path, content string) revokedList

	readMu      sync.Mutex // held while the files are read; guards their contents
	content     []byte
	alsoContent []byte
	changedAt   time.Time // when the contents last changed

	mu         sync.Mutex
	list       revokedList
	unreadable error // why the last read failed; the earlier list stays in force
	conns      map[*revocableConn][]*x509.Certificate
	accepted   map[string]string // for each common name in lower case, the line that revokes its latest accepted certificate
	timer      *time.Timer       // triggers the next read of the file; nil while conns is empty
	logger     *slog.Logger      // logs changes of the file; nil until report is called

	// Only a server has the fields below; see Files.Share.
	keeper    *revocation.Keeper
	isServer  func(*x509.Certificate) bool
	ofServers map[string]bool // the names in the certificates of the servers that this one has met, in lower case
	unshared  error           // why the cluster's list lacks some lines
}

func newRevocations(path string) *revocations {
	return &revocations{
		path: path, interval: revokedInterval, parse: parseRevoked,
		conns: make(map[*revocableConn][]*x509.Certificate), accepted: make(map[string]string),
	}
}

// tryReload reloads the file unless another goroutine is reading it, so a hung file system delays only one caller.
func (r *revocations) tryReload() {
	if r.readMu.TryLock() {
		defer r.readMu.Unlock()
		_ = r.reloadLocked(revocation.WrittenNow) // The error is kept in r.unreadable.
	}
}

// reload reads the file and closes the connections of revoked peers. After an error, the old names stay in force.
func (r *revocations) reload() error {
	r.readMu.Lock()
	defer r.readMu.Unlock()
	return r.reloadLocked(revocation.WrittenNow)
}

func (r *revocations) reloadLocked(age revocation.Age) error {
	content, err := readRevoked(r.path, r.content)
	alsoContent, alsoErr := readRevoked(r.also, r.alsoContent)
	err = errors.Join(err, alsoErr)
	r.mu.Lock()
	r.unreadable = err
	r.mu.Unlock()
	if !bytes.Equal(content, r.content) || !bytes.Equal(alsoContent, r.alsoContent) {
		r.content, r.alsoContent, r.changedAt = content, alsoContent, time.Now()
		list := r.parse(r.path, string(content)).withTokens(r.parse(r.also, string(alsoContent)))
		r.share(list, age)
		r.activate(list)
	}
	return err
}

// readRevoked returns the text of a file, which may be missing. With an error, it returns old.
func readRevoked(path string, old []byte) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	content, err := readFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		content, err = decodeRevoked(path, content)
	}
	if err != nil {
		return old, fmt.Errorf("cannot read the revoked names: %w; make the file readable, or remove it", err)
	}
	return content, nil
}

// files names the files for a message.
func (r *revocations) files() string {
	if r.also == "" {
		return r.path
	}
	return r.path + " or " + r.also
}

func (r *revocations) activate(list revokedList) {
	r.mu.Lock()
	r.list = list
	logger := r.logger
	r.mu.Unlock()
	if logger != nil {
		logger.Info("revoked names in use", "file", r.files(), "names", len(list.names))
	}
	r.closeRevoked()
}

// closeRevoked closes the connections of the peers that are revoked by now.
func (r *revocations) closeRevoked() {
	r.mu.Lock()
	logger, conns := r.logger, maps.Clone(r.conns)
	r.mu.Unlock()
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	for conn, chain := range conns {
		if err := r.check(chain); err != nil {
			logger.Warn("closing the connection of a revoked certificate", "remote", conn.RemoteAddr(), "error", err)
			_ = conn.Close() // The connection's user gets the error at its next read or write.
		}
	}
}

// current returns the list that is in force.
func (r *revocations) current() revokedList {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.list
}

// check returns an error if a certificate of the chain is revoked.
func (r *revocations) check(chain []*x509.Certificate) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.checkLocked(chain)
}

func (r *revocations) checkLocked(chain []*x509.Certificate) error {
	isServer := r.keeper != nil && len(chain) > 0 && r.isServer(chain[0])
	if isServer {
		r.noteServer(chain)
	}
	for _, c := range chain {
		for _, name := range revocableNames(c) {
			if source := r.sourceOf(name, isServer); source != "" {
				return fmt.Errorf("%s is revoked: %s lists %q", describe(c), source, name)
			}
		}
	}
	return nil
}

// revocableNames always includes the common name: it may be the only name that distinguishes two servers.
func revocableNames(c *x509.Certificate) []string {
	return append(clientNames(c), c.Subject.CommonName, serialPrefix+c.SerialNumber.Text(16))
}

// sourceOf returns what revokes a name in the certificate of a server or a client, or "". The caller holds r.mu.
func (r *revocations) sourceOf(name string, isServer bool) string {
	name = strings.ToLower(name)
	if r.keeper != nil && !isServer {
		if entry, isListed := r.keeper.View().List[name]; entry.IsRevoked() {
			return "`oarlock revoke`"
		} else if isListed && !r.ofServers[name] {
			return ""
		}
	}
	if r.list.has(name) {
		return r.files()
	}
	return ""
}

// report reloads the file. It returns an error if the file is unreadable, has an invalid line, or revokes own, which is
// this server's certificate chain. Later changes of the file are written to logger.
func (r *revocations) report(logger *slog.Logger, own []*x509.Certificate) error {
	r.mu.Lock()
	if r.logger == nil && len(r.list.names) > 0 {
		logger.Info("revoked names in use", "file", r.files(), "names", len(r.list.names))
	}
	r.logger = logger
	r.mu.Unlock()
	_ = r.reload() // The error is in r.unreadable.
	ofList := r.compareWithList()
	r.mu.Lock()
	defer r.mu.Unlock()
	ownRevoked := r.checkLocked(own)
	if ownRevoked != nil {
		ownRevoked = fmt.Errorf("%w; this server uses it, so replace the certificate and its key", ownRevoked)
	}
	return errors.Join(r.unreadable, r.list.badLine, ownRevoked, r.unshared, ofList)
}

// watch refuses a revoked peer. Otherwise it remembers the connection until it is closed.
func (r *revocations) watch(conn *revocableConn, chain []*x509.Certificate) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.checkLocked(chain); err != nil || conn.closed {
		return err
	}
	r.conns[conn] = chain
	if len(r.accepted) == acceptedMax {
		clear(r.accepted)
	}
	if len(chain) > 0 {
		r.accepted[strings.ToLower(chain[0].Subject.CommonName)] = serialPrefix + chain[0].SerialNumber.Text(16)
	}
	if r.timer == nil {
		r.timer = time.AfterFunc(r.interval, r.poll)
	}
	return nil
}

func (r *revocations) poll() {
	r.tryReload()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.timer != nil {
		r.timer.Reset(r.interval)
	}
}

func (r *revocations) forget(conn *revocableConn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	conn.closed = true
	delete(r.conns, conn)
	if len(r.conns) == 0 && r.timer != nil {
		r.timer.Stop()
		r.timer = nil
	}
}

// revocableConn is the connection below TLS. Closing it never blocks, unlike closing a tls.Conn.
type revocableConn struct {
	net.Conn
	revoked *revocations
	closed  bool // guarded by revoked.mu
}

// watchHandshake returns a copy of settings that registers the connection once the peer's certificate is known.
func (c *revocableConn) watchHandshake(settings *tls.Config) *tls.Config {
	settings, verify := settings.Clone(), settings.VerifyConnection
	settings.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		return c.revoked.watch(c, state.PeerCertificates)
	}
	return settings
}

// Close implements net.Conn.
func (c *revocableConn) Close() error {
	c.revoked.forget(c)
	return c.Conn.Close()
}

// NetConn returns the underlying connection, so that callers can set socket options.
func (c *revocableConn) NetConn() net.Conn { return c.Conn }

type revocableListener struct {
	net.Listener
	revoked *revocations
}

// Accept implements net.Listener.
func (l revocableListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &revocableConn{Conn: conn, revoked: l.revoked}, nil
}

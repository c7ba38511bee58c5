package node

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

// TransportOptions returns the options of the member's transport, without listener, dialer and logger.
func TransportOptions(s *Spec, store raft.StoreID) tcp.Options {
	var run [8]byte
	_, _ = rand.Read(run[:]) // rand.Read never returns an error.
	return tcp.Options{
		Local: transport.Local{
			Cluster: s.Cluster, Server: s.Self.ID, Store: store, Run: raft.RunID(binary.BigEndian.Uint64(run[:])),
			Address: s.Self.Address, ClientAddress: Dialable(s.Self.ClientAddress),
			FrameBytesMax: s.Server.FrameBytesMax, BlockBytesMax: s.Server.BlockBytesMax,
		},
		EntriesBytesMax: max(64<<20, s.Server.FrameBytesMax),
	}
}

// Dialable returns address if other machines can connect to it. It returns "" for a wildcard address such as ":7400".
func Dialable(address string) string {
	if tcp.CheckAddress(address) != nil {
		return ""
	}
	return address
}

// openTransport opens the listeners and creates the transport.
func (s *Server) openTransport(log persistentlog.PersistentLog, logger *slog.Logger) (transport.Transport, error) {
	spec := s.spec
	identity, err := log.Identity()
	if err != nil {
		return nil, err
	}
	options := TransportOptions(spec, identity.Store)
	options.Logger = spec.componentLogger(logger, "tcp")
	if spec.ServerTLS == nil || spec.List != nil {
		options.Clients = s.serveClient
	}
	files, err := spec.serverCredentials()
	if err != nil {
		return nil, err
	}
	if files != nil {
		files.Share(s.revoked)
		s.certificates = &certs.Watcher{Files: files, Logger: s.logger}
	}
	settings, onePort := files.ForServers(), spec.Self.ClientAddress == spec.Self.Address
	if files != nil && onePort || spec.Secret != nil { // TLS accepts client certificates here too, so AdmitServer must verify servers.
		settings, options.Clients, options.AdmitServer = files.ForClients(), s.serveClient, files.RequireServer
	}
	access := s.newAccess(files)
	options.AdmitDialed = access.admitDialed
	if files == nil {
		options.AdmitServer = access.requireOwnUser
	}
	if spec.waiting { // Servers that have formatted their stores already dial this one, which is no problem.
		options.Logger, options.AdmitServer = discardLogger, func(net.Conn) error { return errWaiting }
	}
	if files != nil || spec.Network != nil {
		options.Dial = files.Over(spec.network().Dial)
	}
	if own, ok := spec.Network.(*Listening); ok && files == nil {
		options.Dial = own.DialFunc
	}
	if options.Listener, err = s.listen(spec.lent, cmp.Or(spec.Self.Listen, spec.Self.Address), files, allowSlowHandshakes(settings)); err != nil {
		return nil, adviseOnListen(err, "set listen to an address of this machine; address is where the other servers connect")
	}
	s.peerBound = options.Listener.Addr()
	s.logger.Info("listening", "address", s.peerBound.String())
	if spec.Self.ClientAddress != "" && !onePort {
		address := cmp.Or(spec.Self.ClientListen, spec.Self.ClientAddress)
		if s.clientListener, err = s.listen(nil, address, files, allowSlowHandshakes(files.ForClients())); err != nil {
			return nil, adviseOnListen(err, "set client_address to an address of this machine, or make it equal to address and set listen")
		}
		s.clientBound = s.clientListener.Addr()
		s.logger.Info("listening for clients", "address", s.clientBound.String())
	}
	t, err := tcp.New(options)
	if err != nil {
		return nil, err
	}
	s.components = append(s.components, t.Close)
	s.transport, s.store = &watchedTransport{Transport: t, access: access, files: files}, identity.Store
	if len(spec.Members) == 0 || spec.waiting {
		return s.transport, nil
	}
	book := &addressBook{watchedTransport: s.transport, found: make(map[raft.ServerID][]string)}
	for _, m := range spec.Members {
		if m.ID != spec.Self.ID {
			book.configured = append(book.configured, raft.Member{ID: m.ID, Address: m.Address})
		}
	}
	return book, nil
}

// TLSNotes returns the part of server.Status.Notes that concerns the TLS files.
func (t *watchedTransport) TLSNotes() []string { return t.files.Notes() }

// TLSDigests returns what the server compares with other servers. Without certificates, both are empty.
func (t *watchedTransport) TLSDigests() (revoked, authorities string) {
	if t.files == nil {
		return "", ""
	}
	return t.files.Digests()
}

// listen returns a listener, with TLS if files is not nil. It uses the program's listener if lent is not nil, and
// otherwise listens on address.
func (s *Server) listen(lent *lentListener, address string, files *certs.Files, settings *tls.Config) (listener net.Listener, err error) {
	if lent != nil {
		listener, err = lent.borrow()
	} else {
		listener, err = s.spec.network().Listen(address)
	}
	if err != nil {
		return nil, fmt.Errorf("server %d: %w", s.spec.Self.ID, err)
	}
	s.components = append(s.components, func() error { return CloseListener(listener) })
	return files.Listen(listener, settings), nil
}

// begunHandshakeTimeout limits a TLS handshake after its first message. It exceeds the 12 s to which a client's default
// timeout grows (design/clients.md#spare-connections).
const begunHandshakeTimeout = 15 * time.Second

// allowSlowHandshakes extends the deadline of a connection once it has begun a TLS handshake. Its reader cannot do that: it
// sees the first byte only after the handshake, and must soon close a connection that sends nothing. settings may be nil.
func allowSlowHandshakes(settings *tls.Config) *tls.Config {
	if settings == nil {
		return nil
	}
	extended := settings.Clone()
	extended.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if err := hello.Conn.SetDeadline(time.Now().Add(begunHandshakeTimeout)); err != nil {
			return nil, err
		}
		return settings.GetConfigForClient(hello)
	}
	return extended
}

// adviseOnListen adds advice to the error of a listener whose address is not this machine's, or cannot be looked up.
func adviseOnListen(err error, advice string) error {
	if _, lookup := errors.AsType[*net.DNSError](err); lookup || errno.Is(err, syscall.EADDRNOTAVAIL) {
		return fmt.Errorf("%w; %s", err, advice)
	}
	return err
}

// CloseListener closes a listener that may be closed already.
func CloseListener(listener net.Listener) error {
	if err := listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// serveClient serves a client that connected to the peer address. The transport may accept it before the server exists.
func (s *Server) serveClient(conn net.Conn) {
	<-s.opened
	if s.Server != nil {
		s.ServeConn(conn)
	} else if err := conn.Close(); err != nil {
		s.logger.Debug("cannot close a client connection", "error", err)
	}
}

// acceptClients serves the client address until the server is closed.
func (s *Server) acceptClients() {
	if err := s.Serve(s.clientListener); !errors.Is(err, server.ErrClosed) {
		s.logger.Error("cannot accept clients any more", "address", s.spec.Self.ClientAddress, "error", err)
	}
}

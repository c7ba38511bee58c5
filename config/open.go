package config

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/logqueue"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/dblog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

// Format creates the store of an initial member of a new cluster, in the member's data directory. Call it once for each
// member. If the directory already contains a store, Format changes nothing and the error matches
// persistentlog.ErrFormatted. An in-memory log does not need formatting.
//
// Never call Format for a cluster that has already run. If a server has lost its disk, use FormatJoining.
func (c *Config) Format(id raft.ServerID) error {
	m, err := c.Member(id)
	if err != nil || c.Log.Kind == LogMemory {
		return err
	}
	if err := c.mayFound(m); err != nil {
		return err
	}
	if err := c.refuseHidden(m); err != nil {
		return err
	}
	return c.format(m)
}

// format makes a member's store.
func (c *Config) format(m Member) error { return c.formatStore(m, raft.StoreID{}) }

// formatStore is format with the id of the store; zero chooses one.
func (c *Config) formatStore(m Member, store raft.StoreID) error {
	if c.Log.Kind == LogMemory {
		return nil
	}
	who := persistentlog.Identity{Cluster: c.Cluster, Server: m.ID, Store: store}
	if c.database != nil {
		return dblog.Format(c.logDir(m), who, c.database, dblog.Options{})
	}
	quiet := slog.New(slog.DiscardHandler)
	if c.kindOfNew() == LogSegments {
		return seglog.Format(c.logDir(m), who, c.segmentOptions(quiet))
	}
	return pebblelog.Format(c.logDir(m), who, c.pebbleOptions(quiet))
}

// Directories in a data directory.
const (
	logName       = "log"
	snapshotsName = "snapshots"
)

func (c *Config) logDir(m Member) string { return filepath.Join(c.DataDir(m), logName) }

// Server is a running server, with the log, the snapshots and the listeners that OpenServer opened for it.
type Server struct {
	*server.Server
	// Member is the server's entry in the configuration.
	Member Member

	clients   net.Listener // of clients, if they have one of their own
	accepting sync.WaitGroup
	ready     chan struct{}  // closed when Server is set, or never will be
	own       []func() error // what Close releases, in reverse order
	handed    []func() error // what the server releases once it is open
	logger    *slog.Logger
	closeMu   sync.Mutex // taken by who closes
	closed    bool
	closeErr  error

	certificates *certificateWatch // nil without TLS
	watched      chan struct{}     // closed when certificates is not looked at any more

	damaged     chan struct{} // see Damaged
	tellDamage  func()        // closes it
	scrubber    *scrubber     // nil without log.repair
	foundBad    atomic.Bool   // the scrubber has found damage
	repairPause time.Duration // how often watchDamage looks
}

// OpenServer starts the member with the given id: it opens the member's data directory and listeners, and replicates
// machine in the group raft.DefaultGroup. Call Close to stop the server.
//
// logger may be nil. Use Levels.Handler to honour OARLOCK_LOG. The server never blocks on the logger. If the logger is
// too slow or fails, the server drops lines and later logs how many it dropped.
//
// The error matches persistentlog.ErrNotFormatted if there is no store in the data directory. In that case, check that
// the disk is mounted before you call Format.
func (c *Config) OpenServer(id raft.ServerID, machine statemachine.StateMachine, logger *slog.Logger) (*Server, error) {
	return c.OpenServerWith(id, machine, logger, nil)
}

// OpenServerWith is like OpenServer, but calls tune to adjust the options before the server starts. Use it for options
// that the configuration file cannot set. The options Log, Snapshots and Transport are set after tune returns, so tune
// cannot change them.
func (c *Config) OpenServerWith(
	id raft.ServerID, machine statemachine.StateMachine, logger *slog.Logger, tune func(*server.Options),
) (_ *Server, err error) {
	m, err := c.Member(id)
	if err != nil {
		return nil, err
	}
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	logger, lines := logqueue.Wrap(logger, slog.String(ComponentKey, "server"), slog.Uint64(serverKey, uint64(id)))
	s := &Server{Member: m, ready: make(chan struct{}), logger: component(logger, "server", id)}
	s.expectDamage(c.Log.Repair, machine)
	s.own = append(s.own, func() error { // the last to be released: the others log to their end
		lines.Close(logCloseMax)
		return nil
	})
	defer func() {
		if err != nil {
			close(s.ready)
			err = errors.Join(err, release(s.handed), release(s.own))
		}
	}()
	if err := c.checkRestored(m, machine); err != nil {
		return nil, err
	}
	log, snapshots, err := c.openSoundStore(s, machine, logger)
	if err != nil {
		return nil, err
	}
	options := c.ServerOptions(m, machine)
	joins, err := c.joins(m)
	if err != nil {
		return nil, err
	}
	if joins {
		options.Group.Founders = nil
	}
	options.AdmitGroup = func(group raft.GroupID) error { return c.admitGroup(m, group) }
	// The server itself adds its id to these two.
	options.Logger, options.TraceLogger = logger.With(ComponentKey, "server"), logger.With(ComponentKey, "raft")
	if tune != nil {
		tune(&options)
	}
	options.Log, options.Snapshots = log, snapshots
	if options.Transport, err = c.openTransport(s, options.Log, logger); err != nil {
		return nil, err
	}
	opened, err := server.Open(options)
	if err != nil {
		return nil, err
	}
	s.Server = opened
	close(s.ready)
	if err := c.forgetRestored(m); err != nil {
		s.logger.Warn("cannot clear the restore marker; the next start will again check that the application matches the backup", "error", err)
	}
	if s.clients != nil {
		s.accepting.Go(s.acceptClients)
	}
	s.openMonitor(c)
	s.watchCertificates()
	if c.Log.Kind != LogMemory {
		s.noteTimes(c.DataDir(m))
		s.watchStore(c, log)
		s.watchOldCluster(c)
	}
	return s, nil
}

// component returns a logger for one component of a server.
func component(logger *slog.Logger, name string, id raft.ServerID) *slog.Logger {
	return logger.With(ComponentKey, name, serverKey, uint64(id))
}

// logCloseMax is how long a server that has closed waits for the rest of its log to be written.
const logCloseMax = time.Second

func release(parts []func() error) (all error) {
	for i := len(parts) - 1; i >= 0; i-- {
		all = errors.Join(all, parts[i]())
	}
	return all
}

// openStore opens log and snapshots and checks whose they are, and with sound also that no damage is known.
func (c *Config) openStore(s *Server, sound bool, logger *slog.Logger) (persistentlog.PersistentLog, persistentlog.Snapshots, error) {
	dir := filepath.Join(c.DataDir(s.Member), snapshotsName)
	kind, err := c.logKind(s.Member)
	if err != nil {
		return nil, nil, err
	}
	var log persistentlog.PersistentLog
	var remove func() error
	switch kind {
	case LogMemory:
		// What a log forgets its snapshots must not remember: they go with the process.
		temporary, err := os.MkdirTemp("", "oarlock-")
		if err != nil {
			return nil, nil, fmt.Errorf("config: %w", err)
		}
		dir, remove = temporary, func() error { return os.RemoveAll(temporary) }
		who := persistentlog.Identity{Cluster: c.Cluster, Server: s.Member.ID}
		if _, err := rand.Read(who.Store[:]); err != nil {
			return nil, nil, errors.Join(err, remove())
		}
		log = memlog.New(who)
	default:
		opened, err := c.openLog(s.Member, kind, logger)
		if err != nil {
			return nil, nil, err
		}
		log, remove = opened, func() error { return nil }
	}
	err = c.checkIdentity(s.Member, log)
	if err == nil && sound {
		err = c.damageIn(s.Member, log)
	}
	if err != nil {
		return nil, nil, errors.Join(err, log.Close(), remove())
	}
	files, err := persistentlog.OpenFiles(dir, persistentlog.FilesOptions{Logger: s.logger})
	if err != nil {
		return nil, nil, errors.Join(err, log.Close(), remove())
	}
	s.own = append(s.own, func() error { return errors.Join(files.Close(), remove()) })
	s.handed = append(s.handed, log.Close)
	return log, files, nil
}

// openLog opens a log that is durable.
func (c *Config) openLog(m Member, kind string, logger *slog.Logger) (log persistentlog.PersistentLog, err error) {
	switch {
	case c.database != nil:
		log, err = dblog.Open(c.logDir(m), c.database, dblog.Options{Logger: component(logger, "server", m.ID)})
	case kind == LogSegments:
		log, err = seglog.Open(c.logDir(m), c.segmentOptions(component(logger, "seglog", m.ID)))
	default:
		log, err = pebblelog.Open(c.logDir(m), c.pebbleOptions(component(logger, "pebble", m.ID)))
	}
	if errors.Is(err, persistentlog.ErrNotFormatted) {
		if elsewhere := c.refuseElsewhere(m); elsewhere != nil {
			return nil, elsewhere
		}
	}
	return log, err
}

func (c *Config) checkIdentity(m Member, log persistentlog.PersistentLog) error {
	who, err := log.Identity()
	if err != nil {
		return err
	}
	if who.Cluster != c.Cluster || who.Server != m.ID {
		return c.wrong(memberKey(m.ID, "data"), "%s belongs to server %d of cluster %s, but this is server %d of cluster %s: "+
			"set data to the directory of this server, or use the configuration that belongs to that directory",
			c.DataDir(m), who.Server, who.Cluster, m.ID, c.Cluster)
	}
	return nil
}

// openTransport opens the listeners and makes the transport.
func (c *Config) openTransport(s *Server, log persistentlog.PersistentLog, logger *slog.Logger) (transport.Transport, error) {
	who, err := log.Identity()
	if err != nil {
		return nil, err
	}
	files, err := c.openTLS(s.Member)
	if err != nil {
		return nil, err
	}
	options := c.tcpOptions(who, component(logger, "tcp", who.Server))
	options.Local.Address = s.Member.Address
	options.Local.ClientAddress = dialable(s.Member.ClientAddress)
	var run [8]byte
	if _, err := rand.Read(run[:]); err != nil {
		return nil, fmt.Errorf("config: cannot generate a random run id: %w", err)
	}
	options.Local.Run = raft.RunID(binary.BigEndian.Uint64(run[:]))
	if options.Listener, err = s.listen(c.network(), cmp.Or(s.Member.Listen, s.Member.Address), files.forServers()); err != nil {
		return nil, err
	}
	s.handed = append(s.handed, closeListener(options.Listener))
	options.Dial = c.dialWith(files)
	if files == nil {
		options.Clients = s.serveClient
	} else {
		s.certificates = &certificateWatch{files: files, logger: s.logger}
	}
	if s.Member.ClientAddress != "" {
		if s.clients, err = s.listen(c.network(), s.Member.ClientAddress, files.forClients()); err != nil {
			return nil, err
		}
		s.handed = append(s.handed, closeListener(s.clients))
	}
	t, err := tcp.New(options)
	if err != nil {
		return nil, err
	}
	s.handed = append(s.handed, t.Close)
	return &addressBook{Transport: t, known: c.peersOf(s.Member)}, nil
}

func (s *Server) listen(n Network, address string, config *tls.Config) (net.Listener, error) {
	listener, err := n.Listen(address)
	if err != nil {
		return nil, fmt.Errorf("config: server %d: %w", s.Member.ID, err)
	}
	if config != nil {
		return tls.NewListener(listener, config), nil
	}
	return listener, nil
}

// closeListener closes a listener that its owner may have closed already.
func closeListener(listener net.Listener) func() error {
	return func() error {
		if err := listener.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	}
}

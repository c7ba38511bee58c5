package node

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/dblog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
)

// The kinds of log.
const (
	LogSegments = "segments"
	LogPebble   = "pebble"
	LogMemory   = "memory"
	LogDatabase = "database" // selected by the application, never by the configuration file
)

// LogSpec selects a member's log.
type LogSpec struct {
	// Kind is the configured kind. If KindNamed is false, it is only a default, and the kind of an existing store takes precedence.
	Kind      string
	KindNamed bool
	// Repair lets the server replace a damaged store by itself.
	Repair bool
	// Drivers holds the available implementations by kind. The caller supplies them, so that a program links only the
	// ones that it can use. If there is a driver for LogDatabase, it is used regardless of Kind.
	Drivers map[string]LogDriver
}

// LogDriver creates and opens one kind of durable log.
type LogDriver struct {
	Component string // the component name for this driver's diagnostic messages
	Format    func(dir string, identity persistentlog.Identity) error
	// Open opens the log in dir. If it fails, the returned interface may still be non-nil, and must not be used.
	Open func(dir string, logger *slog.Logger) (persistentlog.PersistentLog, error)
}

// SegmentsDriver returns the driver for LogSegments.
func SegmentsDriver(o seglog.Options) LogDriver {
	return LogDriver{
		Component: "seglog",
		Format: func(dir string, identity persistentlog.Identity) error {
			quiet := o
			quiet.Logger = discardLogger
			return seglog.Format(dir, identity, quiet)
		},
		Open: func(dir string, logger *slog.Logger) (persistentlog.PersistentLog, error) {
			logged := o
			logged.Logger = logger
			return seglog.Open(dir, logged)
		},
	}
}

// DatabaseDriver returns the driver for LogDatabase.
func DatabaseDriver(open dblog.Opener) LogDriver {
	return LogDriver{
		Component: "server",
		Format: func(dir string, identity persistentlog.Identity) error {
			return dblog.Format(dir, identity, open, dblog.Options{})
		},
		Open: func(dir string, logger *slog.Logger) (persistentlog.PersistentLog, error) {
			return dblog.Open(dir, open, dblog.Options{Logger: logger})
		},
	}
}

func (l LogSpec) inDatabase() bool {
	_, ok := l.Drivers[LogDatabase]
	return ok
}

// Driver returns the driver for the store of the given kind in dir.
func (l LogSpec) Driver(kind string, dir datadir.Dir) (LogDriver, error) {
	driver, ok := l.Drivers[kind]
	switch {
	case ok:
		return driver, nil
	case kind == LogDatabase:
		return driver, fmt.Errorf("the log of %s is in the application's database, and only the application can "+
			"open it (UseDatabase in Go, oar_config_use_database in C)", dir)
	}
	return driver, fmt.Errorf("this program does not support logs of the kind %q, which %s needs", kind, dir)
}

// kindOfNewStore returns the kind of log to format. If the configuration names none, the member gets the same kind as
// the other members' stores on this machine. The reason is that log.kind applies to all members, and that older
// versions, which may still run some of them, expect their own default.
func (s *Spec) kindOfNewStore() string {
	if s.Log.inDatabase() {
		return LogDatabase
	}
	if s.Log.KindNamed {
		return s.Log.Kind
	}
	for _, m := range s.Members {
		found, err := m.Dir.Store()
		if err == nil && found.Kind != "" && found.Kind != LogDatabase && found.Cluster == s.Cluster {
			return found.Kind
		}
	}
	return s.Log.Kind
}

// kindOfStore returns the kind of log to open. It returns an error if the configuration names a kind that cannot open
// the existing store.
func (s *Spec) kindOfStore() (string, error) {
	dir, configured := s.Self.Dir, s.Log.Kind
	found, err := dir.Store()
	switch {
	case err != nil:
		return "", err
	case s.Log.inDatabase() && found.Kind != LogDatabase && found.Kind != "":
		return "", fmt.Errorf("%s holds a store of the kind %q, but the application keeps the log in its "+
			"database: let the application format a new store in a different directory", dir, found.Kind)
	case s.Log.inDatabase() || found.Kind == LogDatabase:
		return LogDatabase, nil
	case !found.Exists || found.Kind == configured:
		return configured, nil
	case !s.Log.KindNamed && found.Kind != "":
		return found.Kind, nil
	case configured == LogMemory:
		return "", s.Invalid("log.kind", "%s holds a store of server %d, which an in-memory log would ignore: set "+
			"log.kind to %q, or use a different data directory", dir, found.Server, found.Kind)
	case found.Kind == "":
		return configured, nil // The identity file is damaged, and opening the log reports that.
	}
	return "", s.Invalid("log.kind", "%s holds a store of the kind %q, but log.kind is %q: set log.kind to %q "+
		"(to change the kind, give the server a new store)", dir, found.Kind, configured, found.Kind)
}

// openLog opens the member's durable log.
func (s *Spec) openLog(logger *slog.Logger) (persistentlog.PersistentLog, error) {
	kind, err := s.kindOfStore()
	if err != nil {
		return nil, err
	}
	driver, err := s.Log.Driver(kind, s.Self.Dir)
	if err != nil {
		return nil, err
	}
	s.warnOfUnusedStore(logger)
	log, err := driver.Open(s.Self.Dir.Log(), s.componentLogger(logger, driver.Component))
	if errors.Is(err, persistentlog.ErrNotFormatted) {
		if misplaced := s.refuseMisplacedStore(); misplaced != nil {
			return nil, misplaced
		}
	}
	if err != nil {
		return nil, err
	}
	return log, nil
}

func (s *Spec) warnOfUnusedStore(logger *slog.Logger) {
	if s.UnusedDir == "" {
		return
	}
	if found, err := s.UnusedDir.HasStore(); err == nil && found {
		s.componentLogger(logger, "server").Warn("the working directory has changed since the configuration was loaded, and the new one "+
			"has a store too; to use that store, load the configuration after the change", "data", string(s.Self.Dir), "unused", string(s.UnusedDir))
	}
}

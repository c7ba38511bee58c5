// Package dbtest tests an implementation of dblog.Database. It first calls the database directly, and then runs the log
// conformance suite (package logtest) on top of it.
package dbtest

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/dblog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
	"github.com/oarlock/oarlock/raft"
)

// Options describe the database to check.
type Options struct {
	// Open opens a database. Check creates about a hundred databases.
	Open dblog.Opener
	// Dir is an empty directory for the database files. The caller must remove it afterwards.
	Dir string
	// Crash simulates a power failure: it is called instead of Close and must discard data that is not durable. If
	// Crash is nil, durability is not checked.
	Crash func(dblog.Database)
	// FailNextWrite makes the next Write fail at a step chosen by seed. If FailNextWrite is nil, atomicity is not
	// checked.
	FailNextWrite func(db dblog.Database, seed uint64)
}

// Check runs the tests. It returns an error that describes the first rule the database violates, or nil.
func Check(o Options) error {
	if err := checkRules(o); err != nil {
		return err
	}
	var found errorRecorder
	for _, testCase := range logtest.Cases() {
		testCase.Check(&found, o.newStore)
		if found.err != nil {
			break
		}
	}
	return found.err
}

// errorRecorder implements logtest.T by recording the reported error.
type errorRecorder struct{ err error }

func (*errorRecorder) Helper()                             {}
func (*errorRecorder) Logf(string, ...any)                 {}
func (f *errorRecorder) Errorf(format string, args ...any) { f.err = fmt.Errorf(format, args...) }

// open opens a database in its own directory below Dir.
func (o Options) open(name string, create bool) (dblog.Database, error) {
	place := dblog.Place{Dir: filepath.Join(o.Dir, name), Name: name, Create: create}
	if err := os.MkdirAll(place.Dir, 0o700); err != nil {
		return nil, err
	}
	return o.Open(place)
}

// closeOrCrash simulates a crash of the database if crash is true and Options.Crash is set. Otherwise it closes the
// database.
func (o Options) closeOrCrash(db dblog.Database, crash bool) error {
	if !crash || o.Crash == nil {
		return db.Close()
	}
	o.Crash(db)
	return nil
}

func newStoreID() (id raft.StoreID) {
	_, _ = rand.Read(id[:]) // rand.Read is documented never to fail.
	return id
}

// store implements logtest.Store. The log's own files are in memory.
type store struct {
	options  Options
	identity persistentlog.Identity
	files    dblog.Options
	log      *dblog.Log
	db       *crashableDatabase
}

// crashableDatabase is a Database whose Close can simulate a crash.
type crashableDatabase struct {
	dblog.Database
	options Options
	crash   bool
}

func (d *crashableDatabase) Close() error { return d.options.closeOrCrash(d.Database, d.crash) }

const storeDir = "/log"

func (o Options) newStore() (logtest.Store, error) {
	s := &store{
		options: o, files: dblog.Options{FS: vfs.NewMem()},
		identity: persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 1, Store: newStoreID()},
	}
	err := dblog.Format(storeDir, s.identity, s.openDatabase, s.files)
	if o.FailNextWrite != nil {
		return failingStore{s}, err
	}
	return s, err
}

func (s *store) openDatabase(p dblog.Place) (dblog.Database, error) {
	db, err := s.options.open(p.Name, p.Create)
	s.db = &crashableDatabase{Database: db, options: s.options}
	return s.db, err
}

func (s *store) Identity() persistentlog.Identity { return s.identity }

func (s *store) Open() (_ persistentlog.PersistentLog, err error) {
	s.log, err = dblog.Open(storeDir, s.openDatabase, s.files)
	return s.log, err
}

func (s *store) Crash() error {
	s.db.crash = true
	return s.log.Close()
}

// failingStore is a store whose writes can be made to fail. It implements logtest.Failer and logtest.SaveCrasher.
type failingStore struct{ *store }

func (s failingStore) FailNextSave() error {
	s.options.FailNextWrite(s.db.Database, 1)
	return nil
}

func (s failingStore) CrashInSave(updates []persistentlog.Update, seed uint64) error {
	s.options.FailNextWrite(s.db.Database, seed)
	if s.log.Save(updates) == nil {
		return errors.Join(errNoFailure, s.Crash())
	}
	return s.Crash()
}

var errNoFailure = errors.New("a write reported success despite an injected failure")

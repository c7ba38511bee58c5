package pebblestate

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/statemachine"
)

// Options describes the application and its database.
type Options struct {
	// Name is the application's name. A server with another name cannot open the store or join the cluster.
	Name string
	// Apply executes a command and returns its result. It must be deterministic, like statemachine.StateMachine.Apply,
	// and must keep all of its state in tx.
	Apply func(tx *Tx, entry statemachine.Entry) (result []byte)
	// Query answers a query. It runs on several goroutines, also while Apply runs. To wait until a key is written,
	// deleted or expires, return statemachine.NotYet(string(key)): every key is a topic.
	Query func(view *View, query []byte) (result []byte, err error)
	// Migrations lets a later release of the application change its data or its behaviour
	// (docs/build/releases.md). The first function converts version 1 to version 2, and so on. Each runs once, as one
	// transaction, once every server runs a release that includes it. An error stops the replica. So do writes of more
	// than 4 GiB. Never remove a function from the list.
	Migrations []func(tx *Tx) error

	// CacheBytes is the memory for caching the database's files. The machine needs about 100 MiB more for recent
	// writes. Default: 64 MiB. Minimum: 1 MiB.
	CacheBytes int
	// Share divides the memory for the cache and for recent writes, so that several machines can share one budget. The
	// limits never fall below 256 KiB for the cache and 2 MiB for recent writes. In a shard, set Share to GroupInfo.Count.
	// It may change between runs. Default: 1.
	Share int
	// Logger receives the database's log lines. Default: nothing is logged.
	Logger *slog.Logger
	// FS overrides the file system, for tests. Default: the operating system's file system.
	FS vfs.FS

	memtableBytes int  // overrides the memtable size, so that tests trigger flushes and compactions
	forRows       bool // see rowStore

	sizes diskrows.Sizes // only tests set them
}

// Machine is a state machine with its own database. Pass it to one node; the node calls its methods.
type Machine struct {
	options Options
	db      *database
	tx      Tx // the open transaction; used only by methods that never run concurrently
	topics  statemachine.Topics

	// inUse is read-locked by every method that uses the database, and write-locked by Close.
	inUse  sync.RWMutex
	closed bool

	// loading keeps Fill and Load from running concurrently, and guards loaded. Fill is refused after a successful
	// Load, because a node may then use tx at any time.
	loading sync.Mutex
	loaded  bool

	mu        sync.Mutex
	snapshots map[*pebble.Snapshot]struct{} // the open Pebble snapshots that the method Snapshot has taken
}

// Machine implements these interfaces.
var (
	_ statemachine.StateMachine      = (*Machine)(nil)
	_ statemachine.Durable           = (*Machine)(nil)
	_ statemachine.DurableSyncer     = (*Machine)(nil)
	_ statemachine.Streamer          = (*Machine)(nil)
	_ statemachine.Scheduled         = (*Machine)(nil)
	_ statemachine.ConcurrentQuerier = (*Machine)(nil)
	_ statemachine.TopicMarker       = (*Machine)(nil)
	_ statemachine.Hasher            = (*Machine)(nil)
	_ statemachine.Identified        = (*Machine)(nil)
	_ statemachine.Versioned         = (*Machine)(nil)
)

var errClosed = errors.New("pebblestate: the machine is closed: close the node first")

// Open opens the database in dir, or creates an empty one. Each server needs its own directory, and must always use it
// with the same store. If the database is damaged, the error matches ErrDamaged.
func Open(dir string, o Options) (*Machine, error) {
	switch {
	case dir == "":
		return nil, errors.New("pebblestate: the directory is empty: name one for the database")
	case o.Apply == nil || o.Query == nil:
		return nil, errors.New("pebblestate: Options.Apply and Options.Query must be set")
	case o.Share < 0:
		return nil, fmt.Errorf("pebblestate: Share is %d, must not be negative", o.Share)
	case o.CacheBytes != 0 && o.CacheBytes < cacheBytesMin:
		return nil, fmt.Errorf("pebblestate: CacheBytes is %d, must be at least %d", o.CacheBytes, cacheBytesMin)
	}
	if o.FS == nil {
		dir = workdir.Pin(dir)
	}
	db, err := openDatabase(dir, o)
	if err != nil {
		return nil, err
	}
	m := &Machine{options: o, db: db, snapshots: make(map[*pebble.Snapshot]struct{})}
	stored, err := db.readMeta(db)
	if err == nil {
		m.resetTx(stored)
		err = m.use(m.dropUnfinishedRestore)
	}
	if err != nil {
		return nil, errors.Join(err, db.close())
	}
	return m, nil
}

// resetTx prepares the transaction for a state that was loaded or restored.
func (m *Machine) resetTx(stored meta) {
	batch := m.db.NewIndexedBatch()
	m.tx = Tx{View: View{db: m.db, reader: batch, meta: stored, gaps: &m.db.gaps}, batch: batch, topics: &m.topics}
	m.db.gaps.forget()
}

// Close closes the database. Close the node first. A second Close does nothing.
func (m *Machine) Close() error {
	m.db.closing.Store(true)
	m.inUse.Lock()
	defer m.inUse.Unlock()
	if m.closed {
		return nil
	}
	m.closed = true
	var errs []error
	for s := range m.snapshots {
		errs = append(errs, s.Close())
	}
	if m.tx.meta.Filled && !m.db.fence.Failed() { // No log could replace a deleted write-ahead log.
		errs = append(errs, m.db.flushIfSpace())
	}
	return errors.Join(append(errs, m.db.close())...)
}

// use runs work and returns its error, unless the database is closed or has failed. If the database fails while work
// runs, use returns that failure instead, even if work panics.
func (m *Machine) use(work func() error) (err error) {
	m.inUse.RLock()
	defer m.inUse.RUnlock()
	if m.closed {
		return errClosed
	}
	if err := m.db.err(); err != nil {
		return err
	}
	defer func() {
		if failure := m.db.err(); failure != nil {
			_ = recover() // Discard the panic from View.check, which reports the same failure.
			err = failure
		}
	}()
	return work()
}

// mustUse is like use, but panics with a *statemachine.Broken instead of returning an error.
func (m *Machine) mustUse(work func()) {
	if err := m.use(func() error { work(); return nil }); err != nil {
		panic(&statemachine.Broken{Err: err})
	}
}

// execute runs one command in the open transaction.
func (m *Machine) execute(entry statemachine.Entry) []byte {
	m.tx.expire(entry.Time)
	defer m.tx.forgetUndo()
	return m.options.Apply(&m.tx, entry)
}

// Fill changes the state without a server, in one transaction. Use it to load existing data, a few MiB per call, and then write a
// backup from the machine (docs/build/moving-in.md). A server refuses a database that was changed in this way, because the other
// servers would lack the changes. If fill returns an error, nothing is changed. Fill fails if a node has loaded the machine.
//
// A new database first runs all of Options.Migrations, so write the data in the highest version. For data in version 1,
// call SetVersion(1) before Fill, and pass that version to BackupMachine.
func (m *Machine) Fill(fill func(tx *Tx) error) error {
	m.loading.Lock()
	defer m.loading.Unlock()
	if m.loaded {
		return errors.New("pebblestate: Fill: a node or a backup has loaded this machine: " +
			"change a cluster's data with commands, or fill a machine that you have just opened")
	}
	return m.use(func() error {
		if err := m.migrateWithoutServer(); err != nil {
			return err
		}
		defer m.tx.Rollback()
		if err := fill(&m.tx); err != nil {
			return err
		}
		m.tx.forgetUndo()
		return m.commitFilled()
	})
}

// migrateWithoutServer runs all migrations on a new database, so that a backup of it records the highest version. It
// does nothing if the database already has a version or has applied a log entry.
func (m *Machine) migrateWithoutServer() error {
	before := m.tx.meta
	if before.Version != 0 || before.Index != 0 {
		return nil
	}
	for k, migrate := range m.options.Migrations {
		if err := migrate(&m.tx); err != nil {
			m.resetTx(before)
			return fmt.Errorf("pebblestate: cannot migrate the new database to version %d: %w", k+2, err)
		}
		m.tx.forgetUndo()
		m.tx.meta.Version = uint64(k + 2)
	}
	return nil
}

func (m *Machine) commitFilled() error {
	m.tx.meta.Filled = true
	return m.commit(m.tx.batch, m.tx.meta)
}

// Apply executes a command without a server, like Fill. A server calls ApplyDurable instead.
func (m *Machine) Apply(entry statemachine.Entry) (result []byte) {
	m.mustUse(func() {
		if err := m.migrateWithoutServer(); err != nil {
			panic(&statemachine.Broken{Err: err})
		}
		result = m.execute(entry)
		m.tx.check(m.commitFilled())
	})
	return result
}

// Load implements statemachine.Durable.
func (m *Machine) Load() (index uint64, records []statemachine.Record, err error) {
	m.loading.Lock()
	defer m.loading.Unlock()
	err = m.use(func() error {
		// Discard uncommitted changes by reloading the stored meta. An earlier node may have stopped in the middle of a
		// transaction, whose entries the new node executes again.
		stored, err := m.db.readMeta(m.db)
		if err != nil {
			return err
		}
		stored.Version = m.tx.meta.Version
		m.resetTx(stored)
		g := m.tx.meta.Generation
		m.tx.scanStored(gapView{}, g.key(nil, spaceRecords, nil), g.end(spaceRecords), func(key, value []byte) bool {
			records = append(records, statemachine.Record{Key: bytes.Clone(key[prefixBytes:]), Value: append([]byte{}, value...)})
			return true
		})
		return nil
	})
	if err != nil {
		return 0, nil, err
	}
	if m.tx.meta.Filled {
		err = fmt.Errorf("pebblestate: %s: %w, so other servers would not get "+
			"its data: write a backup from it, and restore a cluster from that backup with an empty directory", m.db.dir, statemachine.ErrFilled)
	}
	m.loaded = err == nil
	return m.tx.meta.Index, records, err
}

// ApplyDurable implements statemachine.Durable.
func (m *Machine) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	return m.use(func() error {
		for i, entry := range entries {
			results[i] = m.execute(entry)
		}
		m.tx.check(writeRecords(m.tx.batch, m.tx.meta.Generation, changes()))
		m.tx.meta.Index = through
		return m.commit(m.tx.batch, m.tx.meta)
	})
}

func writeRecords(batch *pebble.Batch, g generation, records []statemachine.Record) (err error) {
	var key []byte
	for _, r := range records {
		key = g.key(key[:0], spaceRecords, r.Key)
		if r.Value == nil {
			err = batch.Delete(key, nil)
		} else {
			err = batch.Set(key, r.Value, nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// SyncDurable implements statemachine.DurableSyncer. Transactions from earlier process runs need no sync, because Open
// has already made them durable.
func (m *Machine) SyncDurable(uint64) error {
	return m.use(func() error {
		m.tx.check(m.db.LogData(nil, pebble.Sync))
		return nil
	})
}

// Query calls Options.Query with the state of the last transaction.
func (m *Machine) Query(query []byte) (result []byte, err error) {
	m.mustUse(func() {
		snapshot, view := m.capture()
		defer func() { view.check(snapshot.Close()) }()
		result, err = m.options.Query(view, query)
	})
	return result, err
}

// ConcurrentQuery implements statemachine.ConcurrentQuerier.
func (m *Machine) ConcurrentQuery() {}

// StreamingMachine implements statemachine.Streamer. A type that embeds Machine needs its own copy of this method, or its
// members get snapshot files.
func (m *Machine) StreamingMachine() statemachine.StateMachine { return m }

// AnyThread implements statemachine.ThreadIndependent. Pebble does not bind a batch to a thread.
func (m *Machine) AnyThread() bool { return true }

// MarkedTopics implements statemachine.TopicMarker.
func (m *Machine) MarkedTopics() *statemachine.Topics { return &m.topics }

// NextDue implements statemachine.Scheduled.
func (m *Machine) NextDue() (nanos int64, ok bool) {
	m.mustUse(func() { nanos, ok = m.tx.nextDue() })
	return nanos, ok
}

// Expire implements statemachine.Scheduled.
func (m *Machine) Expire(_ uint64, nanos int64) { m.mustUse(func() { m.tx.expire(nanos) }) }

// StateHash implements statemachine.Hasher, in constant time.
func (m *Machine) StateHash() uint64 { return m.tx.meta.Hash }

// Application implements statemachine.Identified.
func (m *Machine) Application() (name, version string) { return m.options.Name, "" }

// Versions implements statemachine.Versioned.
func (m *Machine) Versions() (lowest, highest uint64) {
	if len(m.options.Migrations) == 0 {
		return 0, 0
	}
	return 1, 1 + uint64(len(m.options.Migrations))
}

// SetVersion implements statemachine.Versioned.
func (m *Machine) SetVersion(active uint64) { m.tx.meta.Version = active }

// Migrate implements statemachine.Versioned.
func (m *Machine) Migrate(to uint64, entry statemachine.Entry) error {
	return m.use(func() error {
		m.tx.expire(entry.Time)
		defer m.tx.forgetUndo()
		return m.options.Migrations[to-2](&m.tx)
	})
}

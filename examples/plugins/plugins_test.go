package plugins

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/transporttest"
)

func TestJournalPassesTheLogSuite(t *testing.T) {
	dir := fastDir(t)
	stores := 0
	logtest.Subtests(t, func() (logtest.Store, error) {
		stores++
		s := &store{path: filepath.Join(dir, strconv.Itoa(stores))}
		return s, FormatJournal(s.path, s.Identity())
	})
}

// fastDir returns a directory on an in-memory file system if one exists, because the suite performs thousands of syncs.
func fastDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // A failure only leaves a few bytes in memory.
	return dir
}

// store lets the suite crash, fail and damage a journal.
type store struct {
	path string
	open *Journal
}

func (s *store) Identity() persistentlog.Identity {
	return persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 2, Store: raft.StoreID{3}}
}

func (s *store) Open() (persistentlog.PersistentLog, error) {
	j, err := OpenJournal(s.path)
	s.open = j
	return j, err
}

func (s *store) Crash() error { return s.open.file.Close() }

// CrashInSave keeps the part of the last line that a crash may leave.
func (s *store) CrashInSave(updates []persistentlog.Update, seed uint64) error {
	before, err := os.Stat(s.path)
	if err != nil {
		return err
	}
	if err := s.open.Save(updates); err != nil {
		return err
	}
	after, err := os.Stat(s.path)
	if err != nil {
		return err
	}
	kept := rand.New(rand.NewPCG(seed, 0)).Int64N(after.Size() - before.Size() + 1)
	if err := os.Truncate(s.path, before.Size()+kept); err != nil {
		return err
	}
	return s.Crash()
}

func (s *store) FailNextSave() error { return s.open.file.Close() }

func (s *store) Damage(kind logtest.Damage, seed uint64) (bool, error) {
	content, err := os.ReadFile(s.path)
	if err != nil {
		return false, err
	}
	lines := bytes.SplitAfter(content, []byte("\n\n"))
	if kind == logtest.LostTail || len(lines) < 3 {
		return false, nil // the journal cannot tell a lost end from a shorter log
	}
	at := rand.New(rand.NewPCG(seed, 0)).IntN(len(lines) - 1) // not the last one
	if kind == logtest.LostRecord {
		lines[at] = nil
	} else {
		lines[at][rand.New(rand.NewPCG(seed, 1)).IntN(len(lines[at])-2)] ^= 1
	}
	return true, os.WriteFile(s.path, bytes.Join(lines, nil), 0o600)
}

func TestSocketsPassTheTransportSuite(t *testing.T) {
	transporttest.Subtests(t, func() (transporttest.Network, error) {
		dir, err := os.MkdirTemp("", "") // the path of a socket must be short
		return &machine{dir: dir}, err
	})
}

// machine holds the directory that contains the sockets of one cluster.
type machine struct {
	dir    string
	opened int
}

func (m *machine) Open(local transport.Local) (transport.Transport, string, error) {
	m.opened++
	local.Address = filepath.Join(m.dir, strconv.Itoa(m.opened))
	t, err := Sockets(local)
	return t, local.Address, err
}

func (m *machine) Close() error { return os.RemoveAll(m.dir) }

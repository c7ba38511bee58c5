package dblog_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"sort"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/dblog"
	"github.com/oarlock/oarlock/persistentlog/dblog/dbtest"
	"github.com/oarlock/oarlock/persistentlog/logtest"
	"github.com/oarlock/oarlock/raft"
)

// memDatabase is an in-memory database. Each read returns at most two records.
type memDatabase struct {
	records, previous              []dblog.Record // the current records, and the records before the last write
	failNextWrite, keepFailedWrite bool           // whether the next write fails, and whether its data is stored anyway
}

func (t *memDatabase) find(key []byte) int {
	return sort.Search(len(t.records), func(i int) bool { return bytes.Compare(t.records[i].Key, key) >= 0 })
}

func (t *memDatabase) Write(deleted []dblog.Range, records []dblog.Record) error {
	t.previous = append(t.previous[:0], t.records...)
	for _, r := range deleted {
		t.records = slices.Delete(t.records, t.find(r.From), t.find(r.To))
	}
	for _, r := range records {
		t.records = slices.Replace(t.records, t.find(r.Key), t.find(append(slices.Clip(r.Key), 0)), r)
	}
	if !t.failNextWrite {
		return nil
	}
	t.failNextWrite = false
	if !t.keepFailedWrite {
		t.undoLastWrite()
	}
	return errors.New("the disk failed")
}

func (t *memDatabase) undoLastWrite() { t.records = slices.Clone(t.previous) }

func (t *memDatabase) Read(keys dblog.Range, _ int) ([]dblog.Record, error) {
	from := t.find(keys.From)
	return slices.Clone(t.records[from:min(from+2, t.find(keys.To))]), nil
}

func (*memDatabase) Close() error { return nil }

func requireNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestDatabaseLogPassesTheConformanceSuite(t *testing.T) {
	if testing.Short() {
		t.Skip("slow under the race detector; make test-all runs it without")
	}
	tables := make(map[string]*memDatabase)
	requireNoError(t, dbtest.Check(dbtest.Options{
		Dir: t.TempDir(),
		Open: func(p dblog.Place) (dblog.Database, error) {
			if p.Create {
				tables[p.Name] = new(memDatabase)
			}
			return tables[p.Name], nil
		},
		FailNextWrite: func(db dblog.Database, seed uint64) {
			db.(*memDatabase).failNextWrite, db.(*memDatabase).keepFailedWrite = true, seed%2 == 0
		},
	}))
}

// damageableStore is a logtest.Store that also implements logtest.Damager.
type damageableStore struct {
	*memDatabase
	id      byte
	options dblog.Options
}

func newStore(db *memDatabase, id byte) (*damageableStore, error) {
	s := &damageableStore{db, id, dblog.Options{FS: vfs.NewMem()}}
	return s, s.format()
}

func (s *damageableStore) format() error {
	return dblog.Format("/log", s.Identity(), s.open, s.options)
}
func (s *damageableStore) open(dblog.Place) (dblog.Database, error) { return s.memDatabase, nil }

func (s *damageableStore) Identity() persistentlog.Identity {
	return persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 1, Store: raft.StoreID{s.id}}
}

func (s *damageableStore) Open() (persistentlog.PersistentLog, error) {
	return dblog.Open("/log", s.open, s.options)
}

func (s *damageableStore) Damage(kind logtest.Damage, seed uint64) (bool, error) {
	at := int(seed) % len(s.records)
	switch kind {
	case logtest.FlippedBit:
		value := slices.Clone(s.records[at].Value)
		value[int(seed)*7%len(value)] ^= 1 << (seed % 8)
		s.records[at].Value = value
	case logtest.LostRecord:
		s.records = slices.Delete(s.records, at, at+1)
	case logtest.LostTail:
		s.undoLastWrite()
		return seed == 0, nil
	}
	return true, nil
}

func TestDamagedRecordsAreNeverReturnedAsData(t *testing.T) { runSuiteCase(t, "Damage") }

func TestReadsAreConsistentDuringSaves(t *testing.T) { runSuiteCase(t, "Readers") }

// runSuiteCase runs the conformance check whose name begins with word.
func runSuiteCase(t *testing.T, word string) {
	t.Helper()
	cases := logtest.Cases()
	at := slices.IndexFunc(cases, func(s logtest.Case) bool { return strings.HasPrefix(s.Name, word) })
	cases[at].Check(t, func() (logtest.Store, error) { return newStore(new(memDatabase), 1) })
}

// storeEndingWithVote returns a closed store whose last save recorded a vote.
func storeEndingWithVote(t *testing.T) *damageableStore {
	t.Helper()
	s, err := newStore(new(memDatabase), 1)
	requireNoError(t, err)
	log, err := s.Open()
	requireNoError(t, err)
	u := (&logtest.Builder{Group: 7, Next: 1}).Commands(1, 3).Commands(2, 3, 3).Single(3, raft.KindMembership).Update()
	u.Snapshot, u.Commit = &raft.SnapshotMeta{Group: 7, Index: 2, Term: 2}, 3
	u.Birth = &raft.Birth{Membership: raft.Membership{Voters: []raft.Member{{ID: 1, Store: raft.StoreID{1}, Address: "a:1"}}}}
	u.Snapshot.Membership = u.Birth.Membership
	requireNoError(t, log.Save([]persistentlog.Update{u}))
	requireNoError(t, log.Compact(7, 2))
	requireNoError(t, log.Save([]persistentlog.Update{{Group: 7, Hard: &raft.HardState{Term: 4, Vote: 2}}}))
	requireNoError(t, log.Close())
	return s
}

func TestRecordsMatchFormatVersion1(t *testing.T) {
	var got strings.Builder
	for _, r := range storeEndingWithVote(t).records {
		fmt.Fprintf(&got, "%x %x\n", r.Key, r.Value)
	}
	want, err := os.ReadFile("testdata/format1.txt")
	requireNoError(t, err)
	if got.String() != string(want) {
		t.Fatalf("the records are:\n%s", &got)
	}
}

func TestOutdatedRecordIsReportedAsDamage(t *testing.T) {
	s := storeEndingWithVote(t)
	s.records[2] = s.previous[2] // Restore the record as it was before the vote.
	if _, err := s.Open(); !errors.Is(err, persistentlog.ErrDamaged) {
		t.Fatal(err)
	}
}

func TestLostTransactionIsReportedAtEveryLaterStart(t *testing.T) {
	s := storeEndingWithVote(t)
	s.undoLastWrite()
	for start := range 3 {
		log, err := s.Open()
		requireNoError(t, err)
		if state, err := log.Load(7); err != nil || !state.Hard.Lost {
			t.Fatalf("start %d: %+v, %v", start, state.Hard, err)
		}
		requireNoError(t, log.Close())
	}
}

func TestDatabaseOfAnotherStoreIsRefused(t *testing.T) {
	used := storeEndingWithVote(t).memDatabase
	if _, err := newStore(used, 2); !errors.Is(err, persistentlog.ErrFormatted) {
		t.Fatal(err)
	}
	s, err := newStore(new(memDatabase), 2)
	requireNoError(t, err)
	s.memDatabase = used
	if _, err := s.Open(); err == nil || !strings.Contains(err.Error(), "belongs to store 01") {
		t.Fatal(err)
	}
}

func TestAnInterruptedFormatCanBeRepeated(t *testing.T) {
	s, err := newStore(&memDatabase{failNextWrite: true, keepFailedWrite: true}, 1)
	if _, opened := s.Open(); err == nil || !errors.Is(opened, persistentlog.ErrNotFormatted) {
		t.Fatal(err, opened)
	}
	requireNoError(t, s.format())
}

func TestADestroyedGroupLeavesNoRecords(t *testing.T) {
	s := storeEndingWithVote(t)
	log, err := s.Open()
	requireNoError(t, err)
	requireNoError(t, errors.Join(log.Destroy(7), log.Close()))
	if len(s.records) != 1 {
		t.Fatalf("%x", s.records)
	}
}

// Package logtest is a conformance suite for implementations of persistentlog.PersistentLog. It tests the documented
// behavior of that interface using crashes, reopening and random operations. If your Store can simulate failed writes
// and damaged data, the suite tests those too.
//
//	func TestMyLog(t *testing.T) {
//		logtest.Subtests(t, func() (logtest.Store, error) { return newMyStore(t.TempDir()) })
//	}
//
// The package does not import testing, so it can also be used outside of go test.
package logtest

import (
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/oarlock/oarlock/persistentlog"
)

// T receives the results of the checks. *testing.T implements it.
type T interface {
	Helper()
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
}

// Store is the storage behind one log, such as a directory. It outlives the log, so the log can be closed and reopened.
// Implement Crasher, SaveCrasher, Failer or Damager to enable additional checks. The suite logs the checks that it
// skips.
type Store interface {
	// Identity returns the ids with which the store was formatted.
	Identity() persistentlog.Identity
	// Open opens the log with its durable data. On the first call, the store is formatted and empty. Later calls follow
	// a Close of the log or a simulated crash.
	Open() (persistentlog.PersistentLog, error)
}

// Crasher is an optional interface of a Store that can simulate a power failure.
type Crasher interface {
	// Crash discards all data that was not made durable by a completed call. It must also release the open log's
	// resources, because the suite neither uses nor closes that log afterwards. No log method is running when Crash is
	// called.
	Crash() error
}

// SaveCrasher is an optional interface of a Store that can simulate a power failure during a Save.
type SaveCrasher interface {
	// CrashInSave calls Save on the open log and simulates a power failure during the call, at a point chosen by seed.
	// In all other respects it behaves like Crash. It returns an error only if the simulation itself fails, not if Save
	// does.
	CrashInSave(updates []persistentlog.Update, seed uint64) error
}

// Failer is an optional interface of a Store that can simulate a failing disk.
type Failer interface {
	// FailNextSave makes the next Save of the open log fail.
	FailNextSave() error
}

// Damager is an optional interface of a Store that can damage its data.
type Damager interface {
	// Damage corrupts the stored data at a position chosen by seed. It is called only while the log is closed. It
	// returns false if the store cannot simulate or cannot detect this kind of damage.
	Damage(kind Damage, seed uint64) (bool, error)
}

// Damage is a kind of damage to durable data.
type Damage uint8

const (
	// FlippedBit inverts one bit in a record that a completed Save wrote.
	FlippedBit Damage = 1
	// LostTail truncates the log, removing the most recent data written by completed Saves.
	LostTail Damage = 2
	// LostRecord removes one record of a completed Save from the middle of the log.
	LostRecord Damage = 3
)

// Factory returns a new store that is formatted and empty. The suite may use several stores at the same time.
type Factory func() (Store, error)

// Case is one check in the suite. Its name states the property of the log that it verifies.
type Case struct {
	Name string
	run  func(factory Factory) error
}

// Check runs the check with a new store, and reports failures to t.
func (s Case) Check(t T, factory Factory) {
	t.Helper()
	switch err := s.runRecovering(factory); {
	case errors.Is(err, errUnsupportedByStore):
		t.Logf("%s: skipped: %v", s.Name, err)
	case err != nil:
		t.Errorf("%s: %v", s.Name, err)
	}
}

// runRecovering runs the check and converts a panic to an error, so that a faulty log cannot crash the process that
// tests it.
func (s Case) runRecovering(factory Factory) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
	}()
	return s.run(factory)
}

// Cases returns all checks of the suite. Use it to run them one by one.
func Cases() []Case {
	return []Case{
		{"AnEmptyStoreKnowsItsIdentityAndNoGroup", withOneStore(testEmptyStore)},
		{"GroupsAreListedInOrderOnceTheyWereSaved", withOneStore(testGroupOrder)},
		{"RecordsStandUntilTheyAreReplaced", withOneStore(testRecordsPersist)},
		{"BlocksOfAnySizeComeBack", withOneStore(testBlockSizes)},
		{"ManyGroupsShareOneSave", withOneStore(testManyGroups)},
		{"UpdatesOfOneGroupInOneSaveTakeEffectInOrder", withOneStore(testUpdateOrder)},
		{"ReplacementCutsFromEveryIndex", withOneStore(testReplacement)},
		{"BlocksAnswersEveryRange", withOneStore(testEveryRange)},
		{"CompactionKeepsWhatFollows", withOneStore(testCompaction)},
		{"ATakenSnapshotDropsNothing", withOneStore(testLocalSnapshot)},
		{"AnInstalledSnapshotDropsTheLogOnBothSides", withOneStore(testInstalledSnapshot)},
		{"TermsAndMembershipsFollowTheLog", withOneStore(testTermsAndMemberships)},
		{"ADestroyedGroupIsForgotten", withOneStore(testDestroy)},
		{"BytesStayAsTheyWere", withOneStore(testBlockBytesAreImmutable)},
		{"ABadUpdateWritesNothing", withOneStore(testBadUpdates)},
		{"ReadersSeeOneMomentBesideASaver", withOneStore(testConcurrentAccess)},
		{"ACrashBetweenCallsLosesNothing", testCrashBetweenCalls},
		{"ACrashWithinASaveKeepsEachUpdateWhole", testCrashWithinSave},
		{"AFailedSaveIsTheLast", testFailedSave},
		{"DamageIsNeverTakenForData", testDamage},
		{"RandomCallsAgreeWithAPlainModel", testRandomCalls},
	}
}

// Run runs all checks in order.
func Run(t T, factory Factory) {
	t.Helper()
	for _, testCase := range Cases() {
		testCase.Check(t, factory)
	}
}

// Runner is a T that can run subtests. *testing.T implements it.
type Runner[S any] interface {
	T
	Run(name string, f func(S)) bool
}

// Subtests runs each check in its own subtest.
func Subtests[S Runner[S]](t S, factory Factory) {
	t.Helper()
	for _, testCase := range Cases() {
		t.Run(testCase.Name, func(t S) {
			t.Helper()
			testCase.Check(t, factory)
		})
	}
}

var errUnsupportedByStore = errors.New("the store does not support this feature")

func unsupportedByStore(what string) error { return fmt.Errorf("%w: %s", errUnsupportedByStore, what) }

// withOneStore adapts a check that needs exactly one store.
func withOneStore(run func(*harness) error) func(Factory) error {
	return func(factory Factory) (err error) {
		s, err := newHarness(factory)
		if err != nil {
			return err
		}
		defer func() { err = s.finish(err) }()
		return run(s)
	}
}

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

// Story is one check in the suite. Its name states the property of the log that it verifies.
type Story struct {
	Name string
	tell func(factory Factory) error
}

// Check runs the check with a new store, and reports failures to t.
func (s Story) Check(t T, factory Factory) {
	t.Helper()
	switch err := s.guarded(factory); {
	case errors.Is(err, errNotOffered):
		t.Logf("%s: skipped: %v", s.Name, err)
	case err != nil:
		t.Errorf("%s: %v", s.Name, err)
	}
}

// runRecovering runs the check and converts a panic to an error, so that a faulty log cannot crash the process that
// tests it.
func (s Story) guarded(factory Factory) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
	}()
	return s.tell(factory)
}

// Stories returns all checks of the suite. Use it to run them one by one.
func Stories() []Story {
	return []Story{
		{"AnEmptyStoreKnowsItsIdentityAndNoGroup", once(emptyStore)},
		{"GroupsAreListedInOrderOnceTheyWereSaved", once(groupsInOrder)},
		{"RecordsStandUntilTheyAreReplaced", once(recordsStand)},
		{"BlocksOfAnySizeComeBack", once(blocksOfAnySize)},
		{"ManyGroupsShareOneSave", once(manyGroups)},
		{"UpdatesOfOneGroupInOneSaveTakeEffectInOrder", once(updatesInOrder)},
		{"ReplacementCutsFromEveryIndex", once(replacement)},
		{"BlocksAnswersEveryRange", once(everyRange)},
		{"CompactionKeepsWhatFollows", once(compaction)},
		{"ATakenSnapshotDropsNothing", once(takenSnapshot)},
		{"AnInstalledSnapshotDropsTheLogOnBothSides", once(installedSnapshot)},
		{"TermsAndMembershipsFollowTheLog", once(termsAndMemberships)},
		{"ADestroyedGroupIsForgotten", once(destroyed)},
		{"BytesStayAsTheyWere", once(bytesStay)},
		{"ABadUpdateWritesNothing", once(badUpdates)},
		{"ReadersSeeOneMomentBesideASaver", once(concurrency)},
		{"ACrashBetweenCallsLosesNothing", crashBetweenCalls},
		{"ACrashWithinASaveKeepsEachUpdateWhole", crashWithinSave},
		{"AFailedSaveIsTheLast", failedSave},
		{"DamageIsNeverTakenForData", damage},
		{"RandomCallsAgreeWithAPlainModel", random},
	}
}

// Run runs all checks in order.
func Run(t T, factory Factory) {
	t.Helper()
	for _, story := range Stories() {
		story.Check(t, factory)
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
	for _, story := range Stories() {
		t.Run(story.Name, func(t S) {
			t.Helper()
			story.Check(t, factory)
		})
	}
}

var errNotOffered = errors.New("the store does not support this feature")

func notOffered(what string) error { return fmt.Errorf("%w: %s", errNotOffered, what) }

// withOneStore adapts a check that needs exactly one store.
func once(tell func(*script) error) func(Factory) error {
	return func(factory Factory) (err error) {
		s, err := newScript(factory)
		if err != nil {
			return err
		}
		defer func() { err = s.end(err) }()
		return tell(s)
	}
}

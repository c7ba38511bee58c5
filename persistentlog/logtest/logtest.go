// Package logtest checks an implementation of persistentlog.PersistentLog against the comments of that interface: with
// crashes, reopening and random operations and, if your Store supports them, with failing writes and damaged data.
//
//	func TestMyLog(t *testing.T) {
//		logtest.Subtests(t, func() (logtest.Store, error) { return newMyStore(t.TempDir()) })
//	}
//
// The package does not import testing, so that other programs can use it.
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

// Store is a place for one log that can be closed and opened again, such as a directory. If it also implements Crasher,
// SaveCrasher, Failer or Damager, the suite checks more. Otherwise it logs which checks it has left out.
type Store interface {
	// Identity returns the ids with which the store was formatted.
	Identity() persistentlog.Identity
	// Open opens the log with its durable data. At first the store is formatted and empty. Later, Open is called after the
	// log was closed or the store crashed.
	Open() (persistentlog.PersistentLog, error)
}

// Crasher is an optional interface of a Store that can simulate a power failure.
type Crasher interface {
	// Crash discards all data except what completed calls made durable. The suite does not use the open log any more,
	// and does not close it: release its resources. No call is running.
	Crash() error
}

// SaveCrasher is an optional interface of a Store that can simulate a power failure during a Save.
type SaveCrasher interface {
	// CrashInSave calls Save on the open log, and loses power meanwhile, at a moment that seed determines. Otherwise it
	// does the same as Crash. The error reports a failure of the simulation itself, not of Save.
	CrashInSave(updates []persistentlog.Update, seed uint64) error
}

// Failer is an optional interface of a Store that can simulate a failing disk.
type Failer interface {
	// FailNextSave makes the next Save of the open log fail.
	FailNextSave() error
}

// Damager is an optional interface of a Store that can damage its data.
type Damager interface {
	// Damage changes the stored data at a place that seed determines. No log is open. It returns false if the store cannot
	// be damaged in this way, or could not notice it.
	Damage(kind Damage, seed uint64) (bool, error)
}

// Damage is a kind of damage to durable data.
type Damage uint8

const (
	// FlippedBit inverts one bit in a record that a completed Save wrote.
	FlippedBit Damage = 1
	// LostTail cuts off the newest part of what completed Saves wrote.
	LostTail Damage = 2
	// LostRecord removes one record of a completed Save from the middle of the log.
	LostRecord Damage = 3
)

// Factory returns a new, formatted and empty store. Several may be in use at the same time.
type Factory func() (Store, error)

// Story is one check of the suite. Its name is a statement about the log that must be true.
type Story struct {
	Name string
	tell func(factory Factory) error
}

// Check runs the check with a new store, and reports failures to t.
func (s Story) Check(t T, factory Factory) {
	t.Helper()
	switch err := s.guarded(factory); {
	case errors.Is(err, errNotOffered):
		t.Logf("%s: left out: %v", s.Name, err)
	case err != nil:
		t.Errorf("%s: %v", s.Name, err)
	}
}

// guarded makes an error of a panic: a log that mangles what it was given must not end the process that examines it.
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

// once tells a story that needs one store.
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

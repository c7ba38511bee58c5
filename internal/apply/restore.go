package apply

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Stored describes what a server's log contains for a group when the replica starts.
type Stored struct {
	Bootstrap   *raft.Birth       // the group's bootstrap record; nil if it is not bootstrapped yet
	Snapshot    raft.SnapshotMeta // the newest snapshot that the log refers to; zero if there is none
	First, Next raft.Index        // the range of entries in the log, which excludes Next
	// PrepareReplay makes Start capture the empty state if needed, and remove the files of an interrupted replay.
	PrepareReplay bool
	// Installing is the result of InterruptedInstall, if the caller would install that state.
	Installing raft.SnapshotMeta
}

// Recovery reports what Start has found. All errors are nil after a normal start.
type Recovery struct {
	Damaged error // why the newest snapshot could not be used
	Lost    error // why no older state could be used either; only a snapshot from the leader can help
	Behind  error // set if the machine has lost state that it had reported as durable
	// Installs is true if the machine has the state of Stored.Installing, which the log must point to next.
	Installs bool
	// Empty is a snapshot of the empty state machine. It is set at the first start of a store, even if Start fails. The
	// caller must call its Store or Close method before taking another snapshot.
	Empty *EmptyState
}

// Start brings the state machine to the newest state from which the log continues: the state that a durable machine
// has stored, the newest snapshot, an older snapshot, or the empty state. After an error the replica must stop.
func (a *Applier) Start(stored Stored) (Recovery, error) {
	s := &startup{a: a, Stored: stored}
	err := a.replaceState(fmt.Sprintf("restore at %d", stored.Snapshot.Index), func() error {
		if err := s.recoverState(); err != nil {
			return err
		}
		s.startHollowGuard()
		return s.settleInstall()
	})
	if !a.feed.marking {
		a.startFeed(a.index, stored.First, 0)
	}
	return s.Recovery, err
}

// Restore replaces the state with a snapshot that was fetched from the leader. If the error matches
// ErrSnapshotUnusable, the state is unchanged. After any other error the replica must stop.
// If meta is a sync point, RestoreStream has already replaced the state, and only its record is left to delete.
func (a *Applier) Restore(meta raft.SnapshotMeta) (err error) {
	a.hollow.trust()
	if meta.IsSyncPoint() {
		return a.deleteInstallRecord()
	}
	var unusable error
	a.restartFeed(meta.Index)
	err = a.replaceState(fmt.Sprintf("restore at %d", meta.Index), func() error {
		err := a.restoreFile(meta)
		if errors.Is(err, ErrSnapshotUnusable) {
			unusable, err = err, nil
		} else {
			a.forgetEarlyWrites()
		}
		return err
	})
	return cmp.Or(err, unusable)
}

// startup is the state of one call to Start.
type startup struct {
	a *Applier
	Stored
	Recovery
	hasTrialState bool // the durable machine still holds the state of a rollback's trial restore
}

func (s *startup) recoverState() error {
	if err := s.a.program.AnnounceEmpty(); err != nil {
		return err
	}
	s.a.replay.used = s.PrepareReplay
	s.a.DiscardReplay()
	var stored *storedState
	if s.a.durable != nil {
		var err error
		if stored, err = s.loadMachine(); err != nil {
			return err
		}
		if stored != nil && stored.index >= s.Snapshot.Index && !s.Snapshot.IsErased() {
			return s.adoptStoredState(stored)
		}
	}
	if s.PrepareReplay && stored == nil && !s.hasTrialState {
		s.Empty = s.captureEmptyState()
		if !s.Snapshot.IsZero() {
			s.Empty.Store() // Store it now, because the machine may be unable to restore while a snapshot is open.
			s.Empty = nil
		}
	}
	if s.Snapshot.IsZero() {
		if s.hasTrialState {
			return errors.New("the state machine still contains data from the trial restore of a backup, and this server has no snapshot from which to recover the previous state; you must empty the state machine's storage")
		}
		s.a.initFromBootstrap(s.Bootstrap)
		if s.First > 1 {
			return fmt.Errorf("%w: the log begins at index %d, but there is no snapshot of the earlier entries", persistentlog.ErrDamaged, s.First)
		}
		return nil
	}
	if s.Snapshot.IsErased() { // Restore nothing, because an interrupted erasure may have left incomplete data.
		s.Lost = ErrErased
		return nil
	}
	if s.Snapshot.IsSyncPoint() {
		return s.recoverBehindSyncPoint(stored)
	}
	err := s.a.restoreFile(s.Snapshot)
	if err == nil || !errors.Is(err, ErrSnapshotUnusable) {
		return err
	}
	s.Damaged = err
	return s.fallBack(stored)
}

// fallBack runs if the newest snapshot is unusable. It looks for another state from which the log continues without a
// gap: the stored state of a durable machine, an older snapshot, or the empty state.
func (s *startup) fallBack(stored *storedState) error {
	if stored != nil && stored.index+1 >= s.First && (stored.upload.ID == 0 || stored.upload.ID >= uint64(s.First)) {
		return s.adoptStoredState(stored)
	}
	older, listErr := s.a.snapshots.List(s.a.group)
	if descriptors.Exhausted(listErr) {
		return unusableSnapshotError(s.Snapshot, listErr)
	}
	for _, meta := range older {
		if meta.Index > s.Snapshot.Index || meta.Index == s.Snapshot.Index && !s.Snapshot.IsSyncPoint() || meta.Index+1 < s.First {
			continue
		}
		if err := s.a.restoreFile(meta); err == nil || !errors.Is(err, ErrSnapshotUnusable) {
			return err
		}
	}
	if s.First == 1 && stored == nil && !s.hasTrialState { // the machine is empty, and the log is complete
		s.a.initFromBootstrap(s.Bootstrap)
		return nil
	}
	s.Lost = errors.Join(fmt.Errorf("snapshot at %d cannot be read, and the state cannot be rebuilt from a log that begins at index %d", s.Snapshot.Index, s.First), s.Damaged, listErr)
	return nil
}

// ErrSnapshotUnusable marks a failure that occurred before the state machine was changed, so another snapshot may be
// tried.
var ErrSnapshotUnusable = errors.New("snapshot cannot be used")

// restoreFile restores the machine from a snapshot file. It verifies the whole file first, because a machine that has
// read half of a damaged snapshot cannot be used again.
func (a *Applier) restoreFile(meta raft.SnapshotMeta) error {
	if err := VerifySnapshot(a.ctx, a.snapshots, meta); a.ctx.Err() != nil {
		return context.Cause(a.ctx) // the snapshot is not damaged, so Start must not fall back to an older one
	} else if err != nil {
		return unusableSnapshotError(meta, err)
	}
	file, err := a.snapshots.Open(meta, 0)
	if err != nil {
		return unusableSnapshotError(meta, err)
	}
	defer func() { _ = file.Close() }() // the file was only read, so a failure loses nothing
	return a.restoreStream(file, meta)
}

// unusableSnapshotError wraps a failure to read a snapshot in ErrSnapshotUnusable, unless the process has run out of
// file descriptors. In that case the file may be intact, so the server must not give up its state.
func unusableSnapshotError(meta raft.SnapshotMeta, err error) error {
	if descriptors.Exhausted(err) {
		return fmt.Errorf("cannot open the snapshot at %d: %w; raise the limit on open files, and start the server again", meta.Index, err)
	}
	return fmt.Errorf("%w: index %d: %w", ErrSnapshotUnusable, meta.Index, err)
}

// restoreStream restores the machine from a snapshot stream.
func (a *Applier) restoreStream(file io.Reader, meta raft.SnapshotMeta) error {
	r := bufio.NewReaderSize(CancellableReader{a.ctx, file}, BufferBytes)
	at, images, err := readHeaderOf(r, meta)
	if err != nil {
		return err
	}
	if !a.KeepsStateFor(meta) {
		if err := a.restoreMachine(r, at.ActiveRules(), meta.Index, a.durableRecords(at, images)); err != nil {
			return fmt.Errorf("cannot restore at %d: %w", meta.Index, err)
		}
	}
	a.adoptSnapshot(meta, at, images)
	return nil
}

// readHeaderOf reads the header of a snapshot stream, and compares it with the metadata.
func readHeaderOf(r io.Reader, meta raft.SnapshotMeta) (wire.Applied, []SessionImage, error) {
	at, images, err := ReadHeader(r)
	if err != nil {
		return at, nil, fmt.Errorf("%w: index %d: %w", ErrSnapshotUnusable, meta.Index, err)
	}
	if at.Index != uint64(meta.Index) || at.Term != uint64(meta.Term) {
		return at, nil, fmt.Errorf("%w: its metadata specifies index %d, term %d, but its first record has index %d, term %d", ErrSnapshotUnusable, meta.Index, meta.Term, at.Index, at.Term)
	}
	return at, images, nil
}

// adoptSnapshot takes the position, the rules and the sessions of a snapshot that the machine has restored.
func (a *Applier) adoptSnapshot(meta raft.SnapshotMeta, at wire.Applied, images []SessionImage) {
	// Drop any record changes that were deferred until the group's first version: the restore has replaced those records.
	a.recordChanges.records = nil
	a.setRules(at.ActiveRules())
	a.restoreTrust(at.Trust, meta.Index)
	a.setUpload(wire.Upload{})
	a.awaitsRestore, a.keptFor = false, raft.SnapshotMeta{}
	a.setFirstLimits(meta.Limits)
	a.sessions.restore(images)
	a.index, a.term, a.clusterTime, a.chain = meta.Index, meta.Term, meta.Time, meta.Chain
	a.membership = raft.MembershipAt{Index: meta.MembershipIndex, Membership: meta.Membership}
	a.publishApplied()
}

// storedState is the position and the records that a durable machine has loaded from its own storage.
type storedState struct {
	index      raft.Index
	applied    wire.Applied
	membership raft.Membership
	sessions   []SessionImage
	upload     wire.Upload
	rules      wire.Rules // the rules that the stored state follows
	target     wire.Rules // the group's rules at index
}

// loadMachine loads a durable machine. The result is nil if the machine is empty or holds the state of a trial restore.
func (s *startup) loadMachine() (*storedState, error) {
	index, records, err := s.a.loaded.load(s.a.durable)
	s.a.loaded = nil
	if err != nil {
		return nil, fmt.Errorf("cannot load the state machine: %w", err)
	}
	records, upload, tried, err := takeUploadRecords(records)
	s.hasTrialState = tried
	if tried || err != nil {
		return nil, err
	}
	records, rules, target, err := takeRuleRecords(records)
	if err != nil {
		return nil, fmt.Errorf("cannot load the state machine: %w", err)
	}
	at, images, err := decodeRecords(records)
	if err == nil {
		err = s.resumeInstall(at)
	}
	switch end := max(s.Next, s.Snapshot.Index+1); {
	case err != nil:
		return nil, fmt.Errorf("cannot load the state machine: %w", err)
	case at.Index != index:
		return nil, fmt.Errorf("the state machine is at entry %d, but the records that it stores for the server are at entry %d: state and records were not saved in one transaction", index, at.Index)
	case raft.Index(index) >= end:
		return nil, fmt.Errorf("the state machine is at entry %d, but the log ends at %d: the state machine's storage belongs to a different log, or the log was replaced with an older copy", index, end-1)
	case index == 0:
		return nil, nil
	}
	if err := s.checkMatchesLog(raft.Index(index), at); err != nil {
		return nil, err
	}
	m, err := wire.DecodeMembership(at.Membership)
	if err != nil {
		return nil, fmt.Errorf("cannot load the state machine: %w", err)
	}
	return &storedState{index: raft.Index(index), applied: at, membership: m, sessions: images, upload: upload, rules: rules, target: target}, nil
}

// checkMatchesLog verifies that a durable machine reached its index through this log. An older copy of the log can be
// long enough, but end with entries that a later leader replaced.
func (s *startup) checkMatchesLog(index raft.Index, at wire.Applied) error {
	term, chain := s.Snapshot.Term, s.Snapshot.Chain
	switch {
	case index >= s.First && index < s.Next:
		blocks, err := s.a.log.Blocks(s.a.group, index, index+1, 1)
		if errors.Is(err, persistentlog.ErrCompacted) {
			return nil // a fetched snapshot replaced the log during Load, and Restore follows
		}
		if err != nil {
			return fmt.Errorf("cannot compare the state machine with the log: %w", err)
		}
		term, chain = blocks[0].Term(), blocks[0].ChainAfter()
	case index != s.Snapshot.Index:
		return nil // the log no longer has the machine's last entry, so there is nothing to compare
	}
	if uint64(term) != at.Term || chain != at.Chain {
		return fmt.Errorf("the state machine is at index %d with chain hash %016x and term %d, but that log entry has chain hash %016x and term %d: "+
			"the state machine's storage belongs to a different log, or the log was replaced with an older copy", index, at.Chain, at.Term, chain, term)
	}
	return nil
}

// adoptStoredState continues from the state that a durable machine has loaded, without a restore.
func (s *startup) adoptStoredState(stored *storedState) error {
	a := s.a
	if err := a.program.checkRules(stored.rules); err != nil {
		return fmt.Errorf("cannot use the stored state at entry %d: %w", stored.index, err)
	}
	if err := a.program.announce(stored.rules); err != nil {
		return fmt.Errorf("cannot use the stored state at entry %d: %w", stored.index, err)
	}
	a.setRules(stored.rules)
	a.touched.Store(true)
	a.initFromBootstrap(s.Bootstrap)
	if !s.Snapshot.IsZero() {
		a.setFirstLimits(s.Snapshot.Limits)
	}
	a.sessions.restore(stored.sessions)
	a.setUpload(stored.upload)
	a.index, a.term, a.clusterTime, a.chain = stored.index, raft.Term(stored.applied.Term), stored.applied.Time, stored.applied.Chain
	a.membership = s.membershipAt(stored)
	a.startFeed(stored.index, s.First, stored.applied.Sessions)
	if !stored.target.Equal(stored.rules) {
		return a.finishMigration(stored.rules, stored.target)
	}
	a.publishApplied()
	return nil
}

// membershipAt returns the membership at a durable machine's index. It prefers the membership stored in the log to the machine's
// copy: after a restore, the machine's storage can match all entries of the log, but list the members of the old cluster.
func (s *startup) membershipAt(stored *storedState) raft.MembershipAt {
	at := raft.Index(stored.applied.MembershipIndex)
	switch {
	case at > s.Snapshot.Index || stored.index < s.Snapshot.Index:
	case !s.Snapshot.IsZero():
		return raft.MembershipAt{Index: s.Snapshot.MembershipIndex, Membership: s.Snapshot.Membership}
	case s.Bootstrap != nil:
		return raft.MembershipAt{Membership: s.Bootstrap.Membership}
	}
	return raft.MembershipAt{Index: at, Membership: stored.membership}
}

// replaceState calls replace while no query runs. If replace fails or panics, all later queries fail. All waiting
// queries run again afterwards.
func (a *Applier) replaceState(action string, replace func() error) (err error) {
	a.waiting.wakeAll()
	a.stateMu.Lock()
	defer a.stateMu.Unlock()
	defer func() { a.restoreErr = cmp.Or(a.restoreErr, err) }()
	defer panics.Recover(func() string { return action }, &err)
	if builder, ok := a.machine.(IndexBuilder); ok {
		defer builder.InterruptBy(a.ctx)()
	}
	if err = replace(); err == nil {
		a.reportProgress(true)
		a.Inspect()
		a.watchEarlyWritesFromHere()
	}
	return err
}

// restoreMachine replaces the machine's state with one that follows the given rules. Only a durable machine receives
// the index and the records.
func (a *Applier) restoreMachine(state io.Reader, rules wire.Rules, index raft.Index, records []statemachine.Record) error {
	if err := a.program.checkRules(rules); err != nil {
		return err
	}
	err := a.program.announce(rules)
	a.touched.Store(true)
	switch {
	case err != nil:
	case a.durable != nil:
		defer PinThread(a.durable)()
		underLevel(rules.Level, func() { err = panics.Private(a.durable.RestoreDurable(state, uint64(index), records)) })
	default:
		underLevel(rules.Level, func() { err = panics.Private(a.machine.Restore(state)) })
	}
	if err != nil {
		return err
	}
	// Announce the rules again, because a restore may overwrite the machine's copy of its version.
	return a.program.announce(rules)
}

// durableRecords returns the records that a durable machine must store with a restored state, or nil for other machines.
func (a *Applier) durableRecords(at wire.Applied, images []SessionImage) []statemachine.Record {
	if a.durable == nil {
		return nil
	}
	return encodeRecords(at, images)
}

package apply

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Replay implements server.Replay.
func Replay(from io.ReaderAt, until raft.Index, machine statemachine.StateMachine, to io.Writer) (backup.Info, error) {
	return ReplayForRollback(from, until, machine, to, true)
}

// ReplayForRollback is like Replay. Unless acceptLoss is set, it fails if the machine drops data of the backup, or
// differs from its last seal.
func ReplayForRollback(
	from io.ReaderAt, until raft.Index, machine statemachine.StateMachine, to io.Writer, acceptLoss bool,
) (info backup.Info, err error) {
	defer panics.Recover(func() string { return "execute the backup's entries" }, &err)
	r, err := readBackupAt(from)
	if err != nil {
		return info, err
	}
	info = r.Info()
	if until == 0 || until < info.Snapshot.Index || until > info.Last {
		return info, fmt.Errorf("entry %d is not in the backup, which covers the entries %d to %d", until, info.Snapshot.Index, info.Last)
	}
	if err := checkReplayApplication(machine, info.Application, info.Version); err != nil {
		return info, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	a := New(ctx, Config{Group: info.Snapshot.Group, Machine: machine})
	a.upload.history = backupHistory(from)
	if err := a.requireEmpty(); err != nil {
		return info, err
	}
	if info.Snapshot.Index == 0 {
		a.guardReplay()
	}
	if err := a.executeBackupUntil(r, until, !acceptLoss); err != nil {
		return info, err
	}
	if a.awaitsFirstVersion() {
		return info, errNoStateYet(until)
	}
	if err := a.refuseLoss(); err != nil && !acceptLoss {
		return info, fmt.Errorf("%w: %w", wire.ErrRollback, err)
	}
	name, version := Application(machine)
	var sum checksumWriter
	err = a.writeState(io.MultiWriter(to, &sum))
	meta := &info.Snapshot
	meta.Index, meta.Term, meta.Time, meta.Chain = a.index, a.term, a.clusterTime, a.chain
	meta.Membership, meta.MembershipIndex = a.membership.Membership, a.membership.Index
	meta.Size, meta.Checksum = sum.bytes, sum.checksum
	info.Last, info.Application, info.Version, info.Moments = until, name, version, nil
	info.Unnamed = name == ""
	return info, err
}

// errNoStateYet returns the error for an entry that precedes the activation of the group's first version. If the program
// does not implement version 1, the group has no state at such an entry.
func errNoStateYet(index raft.Index) error {
	return fmt.Errorf("the group had no state yet at entry %d: choose a later entry", index)
}

// checkReplayApplication returns an error if the machine does not match a backup's application name and version, and so
// may execute its entries differently.
func checkReplayApplication(machine statemachine.StateMachine, application, applicationVersion string) error {
	name, version := Application(machine)
	if application != "" && (!appname.Of(machine).Accepts(application) || version != applicationVersion) {
		return fmt.Errorf("the backup's entries are for %q version %q, but the state machine is %q version %q: use the program that made the backup",
			application, applicationVersion, name, version)
	}
	return nil
}

func readBackupAt(from io.ReaderAt) (*backup.Reader, error) {
	return backup.NewReader(bufio.NewReaderSize(io.NewSectionReader(from, 0, math.MaxInt64), LogReadBytes))
}

// backupHistory returns a historyReader for the entries of a backup. Replay needs one if the entries contain a
// rollback.
func backupHistory(file io.ReaderAt) historyReader {
	return func(from, _ raft.Index) func() (raft.Block, error) {
		r, err := readBackupAt(file)
		return func() (b raft.Block, _ error) {
			for err == nil && b.Next() <= from {
				b, err = r.Next()
			}
			return b, err
		}
	}
}

// requireEmpty starts a machine that no server uses, and fails if it has a state.
func (a *Applier) requireEmpty() error {
	if err := errors.Join(a.program.Validate(), a.program.AnnounceEmpty()); err != nil {
		return err
	}
	if a.durable != nil {
		index, _, err := a.durable.Load()
		if err != nil {
			return fmt.Errorf("cannot load the state machine: %w", err)
		}
		if index != 0 {
			return fmt.Errorf("the state machine is already at entry %d: use one with new, empty storage", index)
		}
	}
	return nil
}

// executeBackupUntil restores a backup's state in a new Applier, and executes its entries. If the backup begins at the
// empty state, the machine must be empty. With compares, it compares the last seal among those entries.
func (a *Applier) executeBackupUntil(r *backup.Reader, until raft.Index, compares bool) (err error) {
	var check raft.Index
	if compares {
		a.UseSeals(SealOptions{Build: otherBuild})
		if check, err = a.lastSealedCheck(r.Info().Snapshot.Index, until); err != nil {
			return err
		}
	}
	if meta := r.Info().Snapshot; meta.Index == 0 {
		a.initFromBootstrap(&raft.Birth{Membership: meta.Membership, Limits: meta.Limits})
	} else if err := a.restoreStream(r, meta); err != nil {
		return err
	}
	a.Inspect()
	a.watchEarlyWritesFromHere()
	for pending := 0; a.index < until; {
		b, err := r.Next()
		if err != nil {
			return err
		}
		if err := a.applyBlock(b, b.ChainAfter(), until+1, new(Batch)); err != nil {
			return err
		}
		// Execute several blocks together, so that a durable machine does not need a transaction for each.
		if pending += b.Size(); pending >= LogReadBytes || a.index == check {
			if err := a.flushBatch(); err != nil {
				return err
			}
			pending = 0
		}
		if a.index == check {
			a.Observe(true)
		}
	}
	if err := a.flushBatch(); err != nil {
		return err
	}
	a.findEarlyWrites()
	return nil
}

// otherBuild makes the replay of a backup follow the rules between builds, which never blame a correct release.
const otherBuild = math.MaxUint64

// lastSealedCheck returns the check of the last seal among a backup's entries in the range (from, until], or zero.
func (a *Applier) lastSealedCheck(from, until raft.Index) (check raft.Index, _ error) {
	for next := a.upload.history(from+1, until+1); from < until; {
		b, err := next()
		if err != nil {
			return 0, err
		}
		if m, ok := MarkOf(b); ok && m.Seal != nil {
			check = m.Seal.Hash.Index
		}
		from = b.Next() - 1
	}
	return check, nil
}

// writeState writes a snapshot stream without sessions.
func (a *Applier) writeState(to io.Writer) (err error) {
	state, err := a.snapshotMachine()
	if err != nil {
		return fmt.Errorf("snapshot after entry %d: %w", a.index, err)
	}
	image := &Image{applied: a.snapshotRecord(), state: state}
	a.guardImage(image)
	defer func() { err = errors.Join(err, image.Close()) }()
	return image.Write(a.ctx, to)
}

// CheckHistory returns an error if the program could not restore a backup of the snapshot base and the log up to last,
// because it no longer implements one of their versions. A zero base is the empty state. It is safe for concurrent use.
func (a *Applier) CheckHistory(base raft.SnapshotMeta, last raft.Index) error {
	if a.program.VersionMin == 1 {
		return nil
	}
	var head []byte
	if base.Index != 0 {
		var err error
		if head, err = io.ReadAll(io.NewSectionReader(storedFile{a.snapshots, base}, 0, wire.AppliedBytesMax)); err != nil {
			return err
		}
	}
	var needs wire.ReplayNeeds
	needs.Start(head)
	next := logHistory(a.ctx, a.log, a.group)(base.Index+1, last+1)
	for index := base.Index; index < last && a.program.checkReplay(&needs) == nil; {
		b, err := next()
		if err == nil {
			err = needs.Add(b)
		}
		if err != nil {
			return err
		}
		index = b.Next() - 1
	}
	return a.program.checkReplay(&needs)
}

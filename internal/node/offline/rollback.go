package offline

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// RollbackOptions configures Rollback. config.RollbackOptions documents the fields.
type RollbackOptions struct {
	Until        raft.Index
	UntilTime    time.Time
	Machine      statemachine.StateMachine
	Scratch      string
	DryRun       bool
	OtherCluster bool
	Confirm      func(backup.Info) error
	Progress     func(done, total int64)
	Partial      bool
	Shards       string
}

// Rollback verifies a backup file, extracts the selected state from it, and replaces the state of a running cluster with
// that state. It returns the index of the log entry that replaced the state of the first group.
func Rollback(ctx context.Context, c *client.Client, path string, o RollbackOptions) (raft.Index, error) {
	return (&Rolling{RollbackOptions: o, Client: c}).ToPath(ctx, path)
}

// Rolling is one rollback.
type Rolling struct {
	RollbackOptions
	Client *client.Client
	// WholeCluster also requires the backup of a single group to cover the cluster, unless Client has chosen a group.
	WholeCluster bool
	// MachineFor, if not nil, replaces Machine. It returns an empty state machine for a group's backup, or nil.
	MachineFor func(backup.Info) statemachine.StateMachine
}

// ToPath rolls back to a backup file, or to the directory of an archive.
func (r *Rolling) ToPath(ctx context.Context, path string) (index raft.Index, err error) {
	if archive.IsDirectory(path) {
		return r.ToArchive(ctx, archive.Directory(path), archive.Point{Index: r.Until, Time: r.UntilTime})
	}
	if stat, err := os.Stat(path); err == nil && !stat.Mode().IsRegular() {
		return 0, fmt.Errorf("%s is not a regular file: the backup must be read twice, so save it to a regular file first", path)
	}
	if _, err := backup.CheckFile(path); err != nil {
		return 0, err
	}
	err = backup.WithParts(path, func(parts *backup.Parts) error {
		index, err = r.toParts(ctx, parts, path)
		return err
	})
	return index, err
}

// toParts does the work of a rollback for a verified backup. path names it in errors.
func (r *Rolling) toParts(ctx context.Context, parts *backup.Parts, path string) (raft.Index, error) {
	group, isSet := r.Client.ChosenGroup(), len(parts.Info.Parts) > 0
	switch {
	case r.Shards != "" && (group != 0 || !parts.Info.Catalog):
		return 0, fmt.Errorf("a rollback of the shard set %q needs a backup of the whole cluster with its shards, and no chosen group", r.Shards)
	case isSet && group == 0:
		return r.toSet(ctx, parts, path)
	}
	group, err := r.partFor(ctx, parts.Info, group)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	otherGroup := group != r.Client.ChosenGroup()
	if !isSet {
		group = parts.Info.Snapshot.Group // the client refuses another group than its own
	}
	if !isSet && r.WholeCluster && r.Client.ChosenGroup() == 0 {
		if err := r.checkCoverage(ctx, parts.Info, path); err != nil {
			return 0, err
		}
	}
	file, info := parts.Open(group)
	if file == nil {
		return 0, fmt.Errorf("%s does not hold group %d: use another backup", path, group)
	}
	o := r.RollbackOptions
	if r.MachineFor != nil {
		o.Machine = r.MachineFor(info)
	}
	return o.rollbackGroup(ctx, r.Client, file, path, otherGroup)
}

// rollbackGroup rolls the client's group back to a verified backup of one group.
func (o RollbackOptions) rollbackGroup(ctx context.Context, c *client.Client, file *io.SectionReader, path string, otherGroup bool) (raft.Index, error) {
	info, err := o.chooseEntry(file)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	roll := func(o client.RollbackOptions) (raft.Index, error) { return c.RollbackToEntry(ctx, file, info.Last, o) }
	if o.Machine != nil && info.Last > info.Snapshot.Index {
		var scratch scratchFile
		if info, scratch, err = o.replay(file, info.Last); err != nil {
			return 0, fmt.Errorf("%s: %w", path, err)
		}
		defer scratch.Close() //nolint:errcheck // An error here must not hide a completed rollback.
		// With this buffer, a dry run can check the backup's version without consuming the state.
		state := bufio.NewReaderSize(scratch, wire.AppliedBytesMax)
		roll = func(o client.RollbackOptions) (raft.Index, error) { return c.Rollback(ctx, info, state, o) }
	}
	if o.Confirm != nil {
		if _, err := roll(client.RollbackOptions{DryRun: true, OtherCluster: o.OtherCluster, OtherGroup: otherGroup}); err != nil {
			return 0, err
		}
		if err := o.Confirm(info); err != nil {
			return 0, err
		}
	}
	return roll(client.RollbackOptions{DryRun: o.DryRun, OtherCluster: o.OtherCluster, OtherGroup: otherGroup, Progress: o.Progress})
}

// chooseEntry returns the backup's metadata, with Last set to the selected entry.
func (o RollbackOptions) chooseEntry(file io.Reader) (info backup.Info, err error) {
	r, err := backup.NewReader(file)
	if err != nil {
		return info, err
	}
	info = r.Info()
	until := cmp.Or(o.Until, info.Last)
	if !o.UntilTime.IsZero() {
		if until, err = info.IndexAt(o.UntilTime); err != nil {
			return info, err
		}
	}
	if first := max(info.Snapshot.Index, 1); until < first || until > info.Last {
		return info, fmt.Errorf("entry %d is not in the backup, which covers the entries %d to %d: use another backup", until, first, info.Last)
	}
	info.Last = until
	return info, nil
}

// replay executes the backup's entries on o.Machine, and returns the resulting state as a snapshot stream.
func (o RollbackOptions) replay(file io.ReaderAt, until raft.Index) (info backup.Info, scratch scratchFile, err error) {
	if scratch, err = newScratchFile(o.Scratch); err != nil {
		return info, scratch, err
	}
	if info, err = server.Replay(file, until, o.Machine, scratch); err == nil {
		_, err = scratch.Seek(0, io.SeekStart)
	}
	if err != nil {
		err = errors.Join(err, scratch.Close())
	}
	return info, scratch, err
}

// scratchFile is a temporary file. It is unlinked at once, so that a killed process leaves no copy of the data. On
// systems that cannot unlink an open file, Close removes it.
type scratchFile struct {
	*os.File
	linked bool
}

func newScratchFile(dir string) (scratchFile, error) {
	file, err := os.CreateTemp(dir, "oarlock-state-")
	if err != nil {
		return scratchFile{}, fmt.Errorf("%w: choose another scratch directory", err)
	}
	return scratchFile{File: file, linked: os.Remove(file.Name()) != nil}, nil
}

// Close implements io.Closer.
func (f scratchFile) Close() error {
	err := f.File.Close()
	if f.linked {
		err = errors.Join(err, os.Remove(f.Name()))
	}
	return err
}

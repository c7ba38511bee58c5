package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// SetBackOptions configures SetBack. The zero value works for a backup without history, that is, one that contains no
// log entries.
type SetBackOptions struct {
	// Until and UntilTime restore the state as of an earlier log index or time, as in RestoreOptions. This requires a
	// backup that includes the log.
	Until     raft.Index
	UntilTime time.Time
	// Machine is the state machine on which SetBack executes the backup's log entries, if there are any. It must be a
	// new, empty instance that no server is using.
	Machine statemachine.StateMachine
	// Scratch is the directory for a temporary file that stores the state of Machine. Default: the system's temporary
	// directory.
	Scratch string
	// DryRun verifies the file, executes its log entries on Machine and checks that the leader would accept the backup.
	// It does not change the cluster.
	DryRun bool
	// OtherCluster allows a backup that has a different cluster id. For example, a recovery gives the cluster a new id,
	// so backups taken before the recovery need this option.
	OtherCluster bool
	// Confirm, if set, receives a description of the state to be restored. SetBack calls it after verifying the backup
	// and checking that the leader would accept it, even in a dry run. If Confirm returns an error, SetBack changes
	// nothing.
	Confirm func(backup.Info) error
	// Progress, if set, is called after each uploaded chunk with the number of bytes sent so far and the total size.
	Progress func(done, total int64)
}

// SetBack replaces the state of a running cluster with the state in a backup file, using the client c. It returns the
// index of the log entry that replaced the state. It verifies the whole file first. For the effects and the errors, see
// client.Client.SetBack.
func SetBack(ctx context.Context, c *client.Client, path string, o SetBackOptions) (raft.Index, error) {
	if stat, err := os.Stat(path); err == nil && !stat.Mode().IsRegular() {
		return 0, fmt.Errorf("config: %s is not a regular file: the backup must be read twice, so save it to a regular file first", path)
	}
	if _, err := backup.CheckFile(path); err != nil {
		return 0, err
	}
	file, err := os.Open(path)
	if err != nil {
		return 0, fmt.Errorf("config: %w", err)
	}
	defer file.Close() //nolint:errcheck // it was only read from
	info, state, err := o.state(file)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	defer state.Close() //nolint:errcheck // an error must not hide that the cluster was set back
	if o.Confirm != nil {
		if _, err := c.SetBack(ctx, info, state, client.SetBackOptions{DryRun: true, OtherCluster: o.OtherCluster}); err != nil {
			return 0, err
		}
		if err := o.Confirm(info); err != nil {
			return 0, err
		}
	}
	return c.SetBack(ctx, info, state, client.SetBackOptions{DryRun: o.DryRun, OtherCluster: o.OtherCluster, Progress: o.Progress})
}

// state returns the chosen state of a backup as a snapshot stream.
func (o SetBackOptions) state(file *os.File) (info backup.Info, state io.ReadCloser, err error) {
	r, err := backup.NewReader(file)
	if err != nil {
		return info, nil, err
	}
	info = r.Info()
	until := cmp.Or(o.Until, info.Last)
	if !o.UntilTime.IsZero() {
		if until, err = info.IndexAt(o.UntilTime); err != nil {
			return info, nil, err
		}
	}
	switch first := info.Snapshot.Index; {
	case until < max(first, 1) || until > info.Last:
		return info, nil, fmt.Errorf("entry %d is not in the backup, which covers the entries %d to %d: use another backup",
			until, max(first, 1), info.Last)
	case until == first:
		info.Last = until
		return info, io.NopCloser(r), nil
	case o.Machine == nil:
		return info, nil, errors.New("the backup has log entries, which only the application's state machine can execute: set " +
			"SetBackOptions.Machine, or create a temporary cluster with `oarlock init --from-backup`, back up " +
			"that cluster without --history, and restore the new backup")
	}
	scratch, err := newScratchFile(o.Scratch)
	if err != nil {
		return info, nil, err
	}
	if info, err = server.Replay(file, until, o.Machine, scratch); err == nil {
		_, err = scratch.Seek(0, io.SeekStart)
	}
	if err != nil {
		return info, nil, errors.Join(err, scratch.Close())
	}
	return info, scratch, nil
}

// scratchFile is a temporary file. It loses its name at once, so that a process that is killed leaves no copy of the
// data. If the system does not allow that, Close removes it.
type scratchFile struct {
	*os.File
	named bool
}

func newScratchFile(dir string) (scratchFile, error) {
	file, err := os.CreateTemp(dir, "oarlock-state-")
	if err != nil {
		return scratchFile{}, fmt.Errorf("%w: choose another scratch directory", err)
	}
	return scratchFile{File: file, named: os.Remove(file.Name()) != nil}, nil
}

// Close implements io.Closer.
func (f scratchFile) Close() error {
	err := f.File.Close()
	if f.named {
		err = errors.Join(err, os.Remove(f.Name()))
	}
	return err
}

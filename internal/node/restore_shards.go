package node

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// ReadCatalog replays a backup of the catalog up to and including the entry until, and returns the resulting state.
func ReadCatalog(file []byte, until raft.Index) (*catalog.State, error) {
	machine := catalog.NewMachine(func() {})
	_, err := server.Replay(bytes.NewReader(file), until, machine, io.Discard)
	return machine.State(), err
}

// shardedParts supplies the parts to restore from a backup that has a catalog. It uses that catalog to select the
// shards, and supplies an updated catalog as the last part. The restored catalog must match the shards in the store, or
// it would assign their ids again (design/shards.md#backups).
type shardedParts struct {
	*backup.SetReader
	restoration *restoration
	self        catalog.Store

	file     bytes.Buffer   // the catalog's backup
	state    *catalog.State // the catalog at the chosen time; nil if the cluster had none yet
	until    raft.Index
	restored *catalog.State // the new cluster's catalog; nil until all other parts have been read
}

// readCatalog reads the backup's first part, which is the catalog, and sets p.state to its state at the chosen time.
func (p *shardedParts) readCatalog() error {
	part, err := p.SetReader.Next()
	if err != nil {
		return err
	}
	info := part.Info()
	p.until = info.Last
	if !p.restoration.options.UntilTime.IsZero() {
		p.until, err = info.IndexAt(p.restoration.options.UntilTime)
	}
	if early := new(backup.TimeError); errors.As(err, &early) && info.Snapshot.Index == 0 && early.Before.IsZero() && !early.After.IsZero() {
		return nil
	}
	if err == nil {
		err = copyBackup(&p.file, part)
	}
	if err == nil {
		p.state, err = ReadCatalog(p.file.Bytes(), p.until)
	}
	return err
}

func copyBackup(to io.Writer, from *backup.Reader) error {
	w, err := backup.NewWriter(to, from.Info())
	if err == nil {
		_, err = io.Copy(w, from)
	}
	for err == nil {
		var b raft.Block
		if b, err = from.Next(); errors.Is(err, io.EOF) {
			_, err = w.Close()
			return err
		} else if err == nil {
			err = w.WriteBlock(b)
		}
	}
	return err
}

// Next implements server.BackupParts.
func (p *shardedParts) Next() (*backup.Reader, error) {
	for {
		part, err := p.SetReader.Next()
		if errors.Is(err, io.EOF) && p.state != nil && p.restored == nil {
			return p.newCatalog()
		}
		if err != nil || part.Info().Snapshot.Group < catalog.Group ||
			!p.restoration.options.WithoutShards && p.isServing(part.Info().Snapshot.Group) {
			return part, err
		}
	}
}

// isServing reports whether a group in the backup may have served a shard at the chosen time. If no time was chosen,
// Creating and Recovering groups count too, because the backup's list of groups is a little newer than its catalog.
func (p *shardedParts) isServing(id raft.GroupID) bool {
	if p.state == nil || p.state.Record(id) == nil {
		return false
	}
	phase := p.state.Record(id).Phase
	return phase == catalog.Active || (phase == catalog.Creating || phase == catalog.Recovering) && p.restoration.options.UntilTime.IsZero()
}

// newCatalog returns a backup of the new cluster's catalog.
func (p *shardedParts) newCatalog() (*backup.Reader, error) {
	listed, deleted := p.Groups(), p.Info().Deleted
	if !p.restoration.options.UntilTime.IsZero() {
		deleted = nil // Keep the sets that were deleted during the backup: they existed at the chosen time.
	}
	has := func(id raft.GroupID) bool { return p.restoration.until[id] != 0 }
	served := func(id raft.GroupID) bool {
		_, isListed := slices.BinarySearch(listed, id)
		return isListed && p.isServing(id)
	}
	p.restored = p.state.Restored(p.self, has, served, deleted)
	var state, file bytes.Buffer
	info, err := server.Replay(bytes.NewReader(p.file.Bytes()), p.until, replacedCatalog{catalog.NewMachine(func() {}), p.restored}, &state)
	if err != nil {
		return nil, err
	}
	w, err := backup.NewWriter(&file, info)
	if err == nil {
		_, err = state.WriteTo(w)
	}
	if err == nil {
		_, err = w.Close()
	}
	if err != nil {
		return nil, err
	}
	return backup.NewReader(&file)
}

// replacedCatalog is a catalog machine whose Snapshot returns the contents of its state field, regardless of the commands
// that it has executed.
type replacedCatalog struct {
	*catalog.Machine
	state *catalog.State
}

// Snapshot implements statemachine.StateMachine.
func (c replacedCatalog) Snapshot() (statemachine.Snapshot, error) {
	if err := c.Restore(bytes.NewReader(catalog.Encode(c.state))); err != nil {
		return nil, err
	}
	return c.Machine.Snapshot()
}

// describe returns the backup's description with the shards that were restored, and those that the new cluster lacks.
func (p *shardedParts) describe() backup.Info {
	info, until := p.Info(), p.restoration.until
	reasons := make(map[raft.GroupID]string)
	for _, m := range info.Missing {
		reasons[m.Group] = m.Reason
	}
	info.Parts = slices.DeleteFunc(slices.Clone(info.Parts), func(part backup.Info) bool { return until[part.Snapshot.Group] == 0 })
	info.Missing = slices.DeleteFunc(slices.Clone(info.Missing), func(m backup.Missing) bool { return m.Group >= catalog.Group })
	info.Catalog, info.Shards = p.restored != nil, nil
	if p.restored == nil {
		return info
	}
	info.Shards = p.restored.BackupSets()
	for _, r := range p.restored.Groups {
		if r.Phase != catalog.Active || until[r.ID] != 0 || p.restoration.options.WithoutShards {
			continue
		}
		reason, listed := reasons[r.ID]
		if !listed {
			reason = fmt.Sprintf("%s: it was deleted or replaced before the backup reached it", r.Name())
		}
		info.Missing = append(info.Missing, backup.Missing{Group: r.ID, Reason: reason})
	}
	return info
}

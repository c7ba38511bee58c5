package server

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Restore writes a backup into an empty log and snapshot store. The server that owns the log becomes the group's only
// member, with the given address; other servers can join later. If the until argument is not 0, entries after that index
// are omitted.
//
// The first start executes the backup's entries at their own indexes and closes all sessions. The group then continues
// at a term and an index that Restore takes from the wall clock, so that they exceed all that the old cluster has used.
// Cluster time continues from its value in the backup.
//
// If Restore fails, the log and the snapshot store are unusable and must be formatted again.
func Restore(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, address string, from *backup.Reader, until raft.Index,
) error {
	identity, err := requireEmptyLog(log)
	if err != nil {
		return err
	}
	return restoreGroup(log, snapshots, raft.Member{ID: identity.Server, Store: identity.Store, Address: address}, from, until)
}

// BackupParts yields the groups of a backup. A *backup.SetReader is one.
type BackupParts interface {
	Next() (*backup.Reader, error)
	IsSet() bool
}

// RestoreSet is like Restore, for all groups of a backup set. It calls prepare before each group. prepare returns the
// group's until argument, and must not consume the reader.
func RestoreSet(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, address string, from BackupParts,
	prepare func(*backup.Reader) (until raft.Index, err error),
) error {
	identity, err := requireEmptyLog(log)
	if err != nil {
		return err
	}
	for {
		part, err := from.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		until, err := prepare(part)
		if err == nil {
			err = restoreGroup(log, snapshots, raft.Member{ID: identity.Server, Store: identity.Store, Address: address}, part, until)
		}
		if err != nil && from.IsSet() {
			return fmt.Errorf("group %d: %w", part.Info().Snapshot.Group, err)
		} else if err != nil {
			return err
		}
	}
}

func requireEmptyLog(log persistentlog.PersistentLog) (persistentlog.Identity, error) {
	identity, err := log.Identity()
	if err != nil {
		return identity, err
	}
	if groups, err := log.Groups(); err != nil || len(groups) > 0 {
		return identity, errors.Join(err, fmt.Errorf(
			"server: restore: the store of server %d is not empty: it already contains groups %v", identity.Server, groups),
		)
	}
	return identity, nil
}

// restoreGroup writes one group, with self as its only member.
func restoreGroup(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, self raft.Member, from *backup.Reader, until raft.Index,
) error {
	meta := from.Info().Snapshot
	if last := from.Info().Last; until != 0 && (until < meta.Index || until > last) {
		return fmt.Errorf("server: restore: entry %d is not in the backup, which covers the entries %d to %d: use another backup",
			until, meta.Index, last)
	}
	r := backupRestorer{
		group: meta.Group, snapshots: snapshots, until: until, membership: raft.Membership{Voters: []raft.Member{self}},
		save: func(u persistentlog.Update) error { return log.Save([]persistentlog.Update{u}) },
	}
	if err := r.restore(from); err != nil {
		return fmt.Errorf("server: restore: %w", err)
	}
	return nil
}

// restore writes a backup under the id r.group.
func (r *backupRestorer) restore(from *backup.Reader) error {
	info := from.Info()
	info.Snapshot.Group = r.group
	if err := writeRestoredRecords(r.snapshots, info); err != nil {
		return err
	}
	r.meta, r.next, r.highestTerm = info.Snapshot, 1, info.Snapshot.Term
	if r.meta.Index > 0 {
		if err := r.writeSnapshot(from, r.meta); err != nil {
			return err
		}
	}
	return r.writeLog(from)
}

// backupRestorer writes a backup into a log.
type backupRestorer struct {
	group      raft.GroupID
	save       func(persistentlog.Update) error
	snapshots  persistentlog.Snapshots
	membership raft.Membership
	until      raft.Index

	meta        raft.SnapshotMeta
	highestTerm raft.Term // includes the entries after until
	next        raft.Index
	term        raft.Term
	time        int64
	chain       uint64
	pending     []raft.Block
	bytes       int
}

// writeSnapshot writes the snapshot, with this server as the only member.
func (r *backupRestorer) writeSnapshot(from *backup.Reader, meta raft.SnapshotMeta) (err error) {
	meta.Membership, meta.MembershipIndex, meta.Size, meta.Checksum = r.membership, 0, 0, 0
	file, err := r.snapshots.Create(meta)
	if err != nil {
		return err
	}
	committed := false
	defer func() {
		if !committed {
			err = errors.Join(err, file.Abort(false))
		}
	}()
	buffered := bufio.NewWriterSize(file, apply.BufferBytes)
	state := bufio.NewReaderSize(from, apply.BufferBytes)
	at, images, err := apply.ReadHeader(state)
	if err != nil {
		return fmt.Errorf("%w: reading the snapshot's header records: %w", backup.ErrDamaged, err)
	}
	if at.Index != uint64(meta.Index) || at.Term != uint64(meta.Term) {
		return fmt.Errorf("%w: the backup's metadata specifies entry %d, but its snapshot was taken at entry %d",
			backup.ErrDamaged, meta.Index, at.Index)
	}
	at.Membership, at.MembershipIndex = wire.AppendMembership(nil, r.membership), 0
	if err := apply.WriteHeader(buffered, at, images); err != nil {
		return err
	}
	if _, err := io.Copy(buffered, state); err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return err
	}
	committed = true
	if r.meta, err = file.Commit(); err != nil {
		return err
	}
	r.next, r.term, r.time, r.chain = meta.Index+1, meta.Term, meta.Time, meta.Chain
	return nil
}

// writeLog writes the snapshot pointer, the backup's entries, and the new term. Only the last save marks the group as
// bootstrapped, after the whole backup has been read.
func (r *backupRestorer) writeLog(from *backup.Reader) error {
	if r.meta.Index > 0 {
		hard := raft.HardState{Term: r.term}
		first := persistentlog.Update{Group: r.group, Hard: &hard, Snapshot: &r.meta, Installed: true}
		if err := r.save(first); err != nil {
			return err
		}
	}
	for {
		b, err := from.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		r.highestTerm = max(r.highestTerm, b.Term())
		if r.until != 0 {
			b = b.Clip(b.First(), r.until+1)
		}
		if b.IsBlank() {
			continue // skip entries after until, but keep reading so that damage is detected
		}
		if err := r.copyBlock(b); err != nil {
			return err
		}
	}
	return r.finish(from.Info())
}

// finish writes the remaining entries, the new term and the bootstrap record.
func (r *backupRestorer) finish(from backup.Info) error {
	if r.next == 1 { // a state can be captured only after an entry
		r.term = 1
		if err := r.appendNoOp(); err != nil {
			return err
		}
	}
	jump, err := chooseJump(time.Now(), from, r.highestTerm)
	if err != nil {
		return err
	}
	if err := r.flush(); err != nil {
		return err
	}
	bootstrap := raft.Birth{Membership: r.membership, Limits: r.meta.Limits, Complete: true}
	hard := raft.HardState{Term: raft.Term(jump)}
	return r.save(persistentlog.Update{Group: r.group, Hard: &hard, Commit: r.next - 1, Birth: &bootstrap})
}

// copyBlock appends a block of the backup. Membership entries name the stores of the old cluster, so they become
// no-ops.
func (r *backupRestorer) copyBlock(b raft.Block) error {
	r.term, r.time = b.Term(), b.Time()
	if b.Kind() == raft.KindMembership {
		return r.appendNoOp()
	}
	return r.appendBlock(b.Kind(), slices.Clone(b.Bytes()), b.Meta().Count)
}

func (r *backupRestorer) appendNoOp() error {
	return r.appendBlock(raft.KindNoOp, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), nil), 1)
}

// appendBlock appends a block of count entries with a new chain hash. In buf, the entries follow the space for the
// header.
func (r *backupRestorer) appendBlock(kind raft.Kind, buf []byte, count uint32) error {
	b := raft.NewBlock(raft.BlockMeta{
		Group: r.meta.Group, First: r.next, Count: count, Term: r.term, Kind: kind, Time: r.time, Chain: r.chain,
	}, buf)
	r.next, r.chain = b.Next(), b.ChainAfter()
	if r.bytes+b.Size() > persistentlog.SaveBytesMax {
		if err := r.flush(); err != nil {
			return err
		}
	}
	r.pending, r.bytes = append(r.pending, b), r.bytes+b.Size()
	return nil
}

func (r *backupRestorer) flush() error {
	if len(r.pending) == 0 {
		return nil
	}
	u := persistentlog.Update{Group: r.meta.Group, Hard: &raft.HardState{Term: r.term}, Blocks: r.pending}
	r.pending, r.bytes = nil, 0
	return r.save(u)
}

// Replay rebuilds a state from a backup with history. It restores the backup into the given state machine and executes
// the log entries up to and including the index `until`. The state machine must be new, empty and not in use by a
// server. Replay then writes the resulting state to the given writer and returns the state's metadata. To roll a group
// back to that state, pass the state and its metadata to client.Client.Rollback.
func Replay(from io.ReaderAt, until raft.Index, machine statemachine.StateMachine, to io.Writer) (info backup.Info, err error) {
	return apply.Replay(from, until, machine, to)
}

// Salvage writes a backup of a group from a stopped server's log and snapshots. The backup extends to the end of the
// log. It includes entries that this server did not know to be committed, because the leader may already have
// acknowledged them to clients.
//
// The store of a statemachine.DurableSyncer normally has no snapshot. Call TakeSnapshot before you stop such a server.
func Salvage(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, group raft.GroupID, to io.Writer,
) (info backup.Info, err error) {
	identity, err := log.Identity()
	if err != nil {
		return info, err
	}
	loaded, err := log.Load(group)
	if err != nil {
		return info, err
	}
	meta, file, err := openSalvageSnapshot(log, loaded, snapshots, group)
	if err != nil {
		return info, err
	}
	if file != nil {
		defer func() { err = errors.Join(err, file.Close()) }()
	}
	last := max(loaded.Next-1, meta.Index)
	info = backup.Info{Cluster: identity.Cluster, Server: identity.Server, Taken: time.Now(), Snapshot: meta, Last: last}
	if loaded.Birth.Complete {
		info.History = wire.HistoryText(wire.HistoryOf(loaded.Birth))
	}
	if err := nameSalvagedBackup(&info, snapshots); err != nil {
		return info, err
	}
	w, err := backup.NewWriter(to, info)
	if err != nil {
		return info, err
	}
	if file != nil {
		if _, err := io.Copy(w, file); err != nil {
			return info, err
		}
	}
	for next := meta.Index + 1; next <= last; {
		blocks, err := log.Blocks(group, next, last+1, backupPartBytes)
		if err != nil {
			return info, err
		}
		for _, b := range blocks {
			if err := w.WriteBlock(b); err != nil {
				return info, err
			}
			next = b.Next()
		}
	}
	return w.Close()
}

// openSalvageSnapshot opens the newest intact snapshot from which the log continues. If there is none but the log is
// complete, the returned file is nil.
func openSalvageSnapshot(
	log persistentlog.PersistentLog, loaded persistentlog.State, snapshots persistentlog.Snapshots, group raft.GroupID,
) (raft.SnapshotMeta, io.ReadCloser, error) {
	list, all := apply.SalvageSnapshots(log, snapshots, group, loaded)
	for _, meta := range list {
		if err := apply.VerifySnapshot(context.Background(), snapshots, meta); err != nil {
			all = errors.Join(all, err)
			continue
		}
		file, err := snapshots.Open(meta, 0)
		meta.Group = group // the file may be stored under apply.RecoveryGroup
		return meta, file, err
	}
	if loaded.First == 1 && loaded.Next > 1 {
		return emptyStateMeta(group, loaded.Birth), nil, nil
	}
	if loaded.First == 1 {
		return raft.SnapshotMeta{}, nil, fmt.Errorf("%w: the store is empty", ErrBackup)
	}
	if loaded.Snapshot.IsSyncPoint() {
		return raft.SnapshotMeta{}, nil, errors.Join(fmt.Errorf("%w: the store has no snapshot: %s", ErrBackup, apply.SnapshotAdvice), all)
	}
	return raft.SnapshotMeta{}, nil, errors.Join(fmt.Errorf(
		"%w: the log begins at entry %d, but no readable snapshot covers the earlier entries", ErrBackup, loaded.First), all,
	)
}

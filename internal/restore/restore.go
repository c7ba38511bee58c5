// Package restore moves the data of a group that has no running replica: from a backup into a store, and from a store or
// a state machine into a backup. Package server exports these functions, and documents them for applications.
package restore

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
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// RecordName is the name of an empty record that marks a group as restored. The record is removed when the group gets a
// second member.
const RecordName = "restored"

// Group writes a backup into an empty store. If until is not 0, it is the last entry to restore.
func Group(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, address string, from *backup.Reader, until raft.Index,
) error {
	identity, err := requireEmptyLog(log)
	if err != nil {
		return err
	}
	return restoreGroup(log, snapshots, raft.Member{ID: identity.Server, Store: identity.Store, Address: address}, from, until)
}

// Parts yields the groups of a backup.
type Parts interface {
	Next() (*backup.Reader, error)
	IsSet() bool
}

// Set is like Group, for all groups of a backup set. prepare returns the until argument for each.
func Set(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, address string, from Parts,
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
	w := NewWriter(meta.Group, self, snapshots, func(u persistentlog.Update) error { return log.Save([]persistentlog.Update{u}) })
	w.until = until
	if err := w.restore(from); err != nil {
		return fmt.Errorf("server: restore: %w", err)
	}
	return nil
}

// Writer writes one new group into a store. It can be used once.
type Writer struct {
	group      raft.GroupID
	save       func(persistentlog.Update) error
	snapshots  persistentlog.Snapshots
	membership raft.Membership
	until      raft.Index

	meta        raft.SnapshotMeta
	highestTerm raft.Term // the highest term in the backup, even among entries that are not restored
	next        raft.Index
	term        raft.Term
	time        int64
	chain       uint64
	pending     []raft.Block
	bytes       int
}

// NewWriter returns a Writer for a group whose only member is self. save makes an update of the log durable.
func NewWriter(group raft.GroupID, self raft.Member, snapshots persistentlog.Snapshots, save func(persistentlog.Update) error) *Writer {
	return &Writer{group: group, save: save, snapshots: snapshots, membership: raft.Membership{Voters: []raft.Member{self}}}
}

// WriteEmpty writes a group without data, which begins at the given cluster time, and jumps above the given index.
func (w *Writer) WriteEmpty(limits raft.GroupLimits, clusterTime int64, above raft.Index) error {
	w.meta, w.next, w.time = raft.SnapshotMeta{Group: w.group, Limits: apply.LimitsWithDefaults(limits)}, 1, clusterTime
	return w.finish(backup.Info{Last: above})
}

// EmptyChain is the chain hash of a group from WriteEmpty with the time 0, up to its jump. It proves that no command came before.
var EmptyChain = raft.ChainNext(0, 1, raft.KindNoOp, 0, nil)

// WriteCopy fills the new group with a copy of another group, whose id is from. That group must be closed, and in the same store.
func (w *Writer) WriteCopy(ctx context.Context, log persistentlog.PersistentLog, from raft.GroupID) error {
	stream, into := io.Pipe()
	defer context.AfterFunc(ctx, func() { stream.CloseWithError(context.Cause(ctx)) })()
	salvaged := chans.Go(func() {
		var err error
		defer func() { into.CloseWithError(err) }()
		defer panics.Recover(func() string { return "read the retired group" }, &err)
		_, err = Salvage(log, w.snapshots, from, into)
	})
	source, err := backup.NewReader(stream)
	if err == nil {
		err = w.restore(source)
	}
	stream.CloseWithError(errors.New("the copy has ended"))
	<-salvaged
	if err != nil {
		return fmt.Errorf("copy group %d: %w", from, err)
	}
	return nil
}

// restore writes a backup under the id w.group.
func (w *Writer) restore(from *backup.Reader) error {
	info := from.Info()
	info.Snapshot.Group = w.group
	if err := writeRecords(w.snapshots, info); err != nil {
		return err
	}
	w.meta, w.next, w.highestTerm = info.Snapshot, 1, info.Snapshot.Term
	if w.meta.Index > 0 {
		if err := w.writeSnapshot(from, w.meta); err != nil {
			return err
		}
	}
	return w.writeLog(from)
}

// writeRecords records in the store which application the backup belongs to, its revoked names, and that the group was restored.
func writeRecords(store persistentlog.Snapshots, from backup.Info) error {
	group := from.Snapshot.Group
	if from.Application != "" || from.Unnamed {
		record := appname.Record{Name: from.Application, Version: from.Version}
		if err := appname.Write(store, group, record); err != nil {
			return err
		}
	}
	records, ok := store.(persistentlog.Records)
	if !ok {
		return nil
	}
	if group == raft.DefaultGroup {
		if err := revocation.Restore(records, from.Revocations); err != nil {
			return err
		}
	}
	return records.WriteRecord(group, RecordName, nil)
}

// writeSnapshot writes the snapshot, with this server as the only member.
func (w *Writer) writeSnapshot(from *backup.Reader, meta raft.SnapshotMeta) error {
	meta.Membership, meta.MembershipIndex, meta.Size, meta.Checksum = w.membership, 0, 0, 0
	file, err := w.snapshots.Create(meta)
	if err != nil {
		return err
	}
	w.meta, err = apply.WriteAndCommit(file, func() error { return w.copySnapshot(file, from, meta) })
	if err != nil {
		return err
	}
	w.next, w.term, w.time, w.chain = meta.Index+1, meta.Term, meta.Time, meta.Chain
	return nil
}

func (w *Writer) copySnapshot(file io.Writer, from *backup.Reader, meta raft.SnapshotMeta) error {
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
	at.Membership, at.MembershipIndex = wire.AppendMembership(nil, w.membership), 0
	if err := apply.WriteHeader(buffered, at, images); err != nil {
		return err
	}
	if _, err := io.Copy(buffered, state); err != nil {
		return err
	}
	return buffered.Flush()
}

// writeLog writes the snapshot pointer, the backup's entries, and the new term. Only the last save marks the group as
// bootstrapped, after the whole backup has been read.
func (w *Writer) writeLog(from *backup.Reader) error {
	if w.meta.Index > 0 {
		hard := raft.HardState{Term: w.term}
		first := persistentlog.Update{Group: w.group, Hard: &hard, Snapshot: &w.meta, Installed: true}
		if err := w.save(first); err != nil {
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
		w.highestTerm = max(w.highestTerm, b.Term())
		if w.until != 0 {
			b = b.Clip(b.First(), w.until+1)
		}
		if b.IsBlank() {
			continue // skip entries after until, but keep reading so that damage is detected
		}
		if err := w.copyBlock(b); err != nil {
			return err
		}
	}
	return w.finish(from.Info())
}

// finish writes the remaining entries, the new term and the bootstrap record.
func (w *Writer) finish(from backup.Info) error {
	if w.next == 1 { // Add a no-op to an empty log, because a snapshot needs at least one entry.
		w.term = 1
		if err := w.appendNoOp(); err != nil {
			return err
		}
	}
	jump, err := chooseJump(time.Now(), from, w.highestTerm)
	if err != nil {
		return err
	}
	if err := w.flush(); err != nil {
		return err
	}
	bootstrap := raft.Birth{Membership: w.membership, Limits: w.meta.Limits, Complete: true}
	hard := raft.HardState{Term: raft.Term(jump)}
	return w.save(persistentlog.Update{Group: w.group, Hard: &hard, Commit: w.next - 1, Birth: &bootstrap})
}

// copyBlock appends a block of the backup. Membership entries name the stores of the old cluster, so they become
// no-ops.
func (w *Writer) copyBlock(b raft.Block) error {
	w.term, w.time = b.Term(), b.Time()
	if b.Kind() == raft.KindMembership {
		return w.appendNoOp()
	}
	return w.appendBlock(b.Kind(), slices.Clone(b.Bytes()), b.Meta().Count)
}

func (w *Writer) appendNoOp() error {
	return w.appendBlock(raft.KindNoOp, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), nil), 1)
}

// appendBlock appends a block of count entries with a new chain hash. In buf, the entries follow the space for the
// header.
func (w *Writer) appendBlock(kind raft.Kind, buf []byte, count uint32) error {
	b := raft.NewBlock(raft.BlockMeta{
		Group: w.meta.Group, First: w.next, Count: count, Term: w.term, Kind: kind, Time: w.time, Chain: w.chain,
	}, buf)
	w.next, w.chain = b.Next(), b.ChainAfter()
	if w.bytes+b.Size() > persistentlog.SaveBytesMax {
		if err := w.flush(); err != nil {
			return err
		}
	}
	w.pending, w.bytes = append(w.pending, b), w.bytes+b.Size()
	return nil
}

func (w *Writer) flush() error {
	if len(w.pending) == 0 {
		return nil
	}
	u := persistentlog.Update{Group: w.meta.Group, Hard: &raft.HardState{Term: w.term}, Blocks: w.pending}
	w.pending, w.bytes = nil, 0
	return w.save(u)
}

package engine

import (
	"bytes"
	"cmp"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// In half of the rollbacks, the backup also has the entries that were committed after its snapshot, and a server
// executes them (design/backups.md#replays). The oracle compares each of those changes with its first execution, as it
// does after a restart.

// backupEntriesMax limits the entries of a backup.
const backupEntriesMax = 200

func (p *rollbackPlan) hasEntries() bool { return p.server&8 != 0 }

// addEntries returns a backup file with entries, and makes b describe the state after them. It returns nil if the
// backup has no entries.
func (b *rollback) addEntries() []byte {
	o, base := b.oracle, b.meta
	if !b.hasEntries() || o.commitMax <= base.Index {
		return nil
	}
	last := base.Index + 1 + raft.Index(b.world.clientRand.Uint64N(uint64(min(o.commitMax-base.Index, backupEntriesMax))))
	var file bytes.Buffer
	w, err := backup.NewWriter(&file, backup.Info{Snapshot: base, Last: last})
	if err == nil {
		_, err = w.Write(b.unmarked)
	}
	var needs wire.ReplayNeeds
	needs.Start(b.unmarked)
	for at := &b.meta; err == nil && at.Index < last; {
		at.Index, at.Term = at.Index+1, o.committedTerms[at.Index+1]
		e := o.entries[entryID{at.Index, at.Term}]
		block := raft.NewBlock(
			raft.BlockMeta{Group: o.group, First: at.Index, Count: 1, Term: at.Term, Kind: e.kind, Time: e.time, Chain: at.Chain},
			raft.AppendEntry(make([]byte, raft.BlockHeaderSize), e.encoded),
		)
		at.Time, at.Chain = e.time, block.ChainAfter()
		err = cmp.Or(needs.Add(block), w.WriteBlock(block))
	}
	if err == nil {
		_, err = w.Close()
	}
	if err == nil {
		b.description, err = wire.EncodeClientValue(wire.RollbackState{
			Index: uint64(last), Term: uint64(b.meta.Term), Time: b.meta.Time, Version: needs.ActiveVersion(),
		})
	}
	if err != nil {
		b.world.fail(checkRollback, "group %d: the committed entries %d to %d make no backup: %v", o.group, base.Index+1, last, err)
	}
	return file.Bytes()
}

// store sends the backup file, starting at offset, to the server that runs the trial restore.
func (b *rollback) store(file []byte, offset uint64) {
	end := min(uint64(len(file)), offset+uint64(b.world.plan.CommandBytesMax-wire.RollbackOverhead))
	b.step(wire.Rollback{Op: wire.RollbackStore, Upload: b.upload, Offset: offset, Data: file[offset:end]}, func(received uint64) {
		if received < uint64(len(file)) {
			b.store(file, received)
			return
		}
		b.replay(received)
	})
}

func (b *rollback) replay(size uint64) {
	b.send(wire.Rollback{Op: wire.RollbackReplay, Upload: b.upload, Offset: size}, func(raw []byte, err error) {
		var state wire.RollbackState
		if err != nil || wire.DecodeClientValue(raw, &state) != nil {
			b.cancel()
			return
		}
		b.world.countSituation(sawReplay)
		if raft.Index(state.Index) != b.meta.Index {
			b.world.fail(checkRollback, "group %d: a backup that ends at entry %d gives the state of entry %d", b.oracle.group, b.meta.Index, state.Index)
		}
		if b.number%2 == 0 { // Inject the fault planned for the trial restore now, after the replay.
			b.injectFaultAfter(wire.RollbackTry)
		}
		b.stream = nil
		b.readResult(state.Bytes)
	})
}

// readResult downloads the state that results from replaying the backup's entries, and uploads it to the leader.
func (b *rollback) readResult(size uint64) {
	b.send(wire.Rollback{Op: wire.RollbackRead, Upload: b.upload, Offset: uint64(len(b.stream))}, func(raw []byte, err error) {
		var part []byte
		if err != nil || wire.DecodeClientValue(raw, &part) != nil || len(part) == 0 {
			b.cancel()
			return
		}
		if b.stream = append(b.stream, part...); uint64(len(b.stream)) < size {
			b.readResult(size)
		} else if b.markStream() {
			b.sendPart(0)
		}
	})
}

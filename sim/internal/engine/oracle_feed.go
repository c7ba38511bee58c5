package engine

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/oarlock/oarlock/feed"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// feedReader reads the feed of one replica after each of its turns. It starts at the first entry in every process run, so
// it also reads entries from before the restart, for which the server depends on its stored feed record.
type feedReader struct{ from, chain uint64 }

// feedRecordModel is what the oracle knows about the feed's records on one store.
type feedRecordModel struct {
	store raft.StoreID
	// incomplete is set once a write or a read of a record may have failed, or a simulated earlier release has used the store.
	incomplete bool
	// logFirst is the highest first index that each log has had. An offered snapshot counts as a compaction, because even
	// if the server keeps the entries that the snapshot covers, it does not execute them.
	logFirst map[raft.GroupID]raft.Index
}

func (m *feedRecordModel) recordCut(group raft.GroupID, first raft.Index) {
	m.logFirst[group] = max(m.logFirst[group], first)
}

func (h *host) feedRecords() *feedRecordModel {
	m := &h.feedModel
	if m.store != h.identity.Store {
		*m = feedRecordModel{store: h.identity.Store, logFirst: map[raft.GroupID]raft.Index{}}
	}
	m.incomplete = m.incomplete || h.mayFailReads() || h.store.disk.full || h.snapshotCorrupted || h.losesWrites || h.lacksFeed()
	return m
}

// mayFailReads reports whether an injected fault may make the next read fail. The oracle must not read then, so that the
// server is the one to hit the fault.
func (h *host) mayFailReads() bool {
	return h.expectedDiskError != nil || h.logCorrupted || h.damageExpected
}

// lacksFeed reports whether this process run simulates an earlier release, which has no feed. Such a run neither writes
// the feed's record nor stamps the transactions of a durable machine.
func (h *host) lacksFeed() bool {
	return mixHash(h.world.plan.Seed, uint64(h.number)<<32+uint64(h.incarnation))%8 == 0
}

// snapshotFiles returns the store's snapshot files as the current process run uses them.
func (h *host) snapshotFiles() persistentlog.Snapshots {
	if h.lacksFeed() {
		return filesWithoutFeed{h.store.files}
	}
	return h.store.files
}

type filesWithoutFeed struct{ *persistentlog.Files }

// WriteRecord implements persistentlog.Records.
func (f filesWithoutFeed) WriteRecord(group raft.GroupID, name string, value []byte) error {
	if name == "feed" {
		return nil
	}
	return f.Files.WriteRecord(group, name, value)
}

// removeFeedStamp clears the field Sessions in a transaction's applied record, to match what a release without a feed writes.
func removeFeedStamp(records []statemachine.Record) {
	for i, r := range records {
		if at, err := wire.DecodeApplied(r.Value); string(r.Key) == "a" && err == nil {
			at.Sessions = 0
			records[i].Value = wire.AppendApplied(nil, at)
		}
	}
}

// checkFeed checks the feed's items for the entries that the replica has executed since its last turn.
func (o *groupOracle) checkFeed(r *replica, st *replicaState, work *core.Work) {
	h, w := r.host, o.world
	records := h.feedRecords()
	records.recordCut(o.group, st.first)
	records.incomplete = records.incomplete || slices.ContainsFunc(work.Events, func(e server.Event) bool {
		return e.Kind == server.EventProblem && strings.Contains(e.Err.Error(), "feed")
	})
	if h.mayFailReads() || h.witness {
		return
	}
	defer func(reads int) { h.store.disk.readCalls = reads }(h.store.disk.readCalls)
	for reader := &r.feed; w.failure == nil; {
		from := max(reader.from, 1)
		items, next, chain, err := r.core.ReadFeed(from, reader.chain)
		var gone *feed.GoneError
		switch {
		case errors.As(err, &gone):
			if raft.Index(gone.First) > records.logFirst[o.group] && !records.incomplete {
				w.fail(checkFeedCoverage, "server %v group %d: the feed begins at entry %d, but the log at entry %d", h, o.group, gone.First, st.first)
			}
			*reader = feedReader{from: gone.First}
			continue
		case errors.Is(err, server.ErrNotReady), errors.Is(err, server.ErrQuarantined), errors.Is(err, server.ErrBusy), err == nil && next == from:
			return
		case errors.Is(err, server.ErrBehind): // A new program serves no reader until its replay is compared.
			return
		case err == nil:
			err = o.compareFeed(items, from, next, chain)
		}
		if err != nil {
			w.fail(checkFeed, "server %v group %d: the feed from entry %d: %s", h, o.group, from, firstLine(err))
		}
		*reader = feedReader{from: next, chain: chain}
	}
}

// compareFeed compares the items of a range of entries with the changes of the state machine.
func (o *groupOracle) compareFeed(items []feed.Item, from, next, chain uint64) error {
	if next > uint64(o.commitMax)+1 || chain != o.committedChains[next-1] {
		return fmt.Errorf("it continues at entry %d with the chain hash %016x, which is not that of the committed log", next, chain)
	}
	k := sort.Search(len(o.changes), func(k int) bool { return o.changes[k].index >= from })
	for ; k < len(o.changes) && o.changes[k].index < next; k++ {
		c, kind := &o.changes[k], feed.KindCommand
		if slices.ContainsFunc(o.rollbacks, func(b *rollback) bool { return b.changeNumber == uint64(k+1) }) {
			kind = feed.KindRollback
		} else if c.number == 0 {
			continue // a timer or a migration
		}
		if len(items) > 0 && items[0].Index < c.index {
			break
		}
		if len(items) == 0 || items[0].Index > c.index {
			return fmt.Errorf("it lacks the %s at entry %d", kind, c.index)
		}
		if !o.isFeedItem(&items[0], kind) {
			return fmt.Errorf("its item is %+v, which is not the %s at that entry", items[0], kind)
		}
		items = items[1:]
	}
	if len(items) > 0 {
		return fmt.Errorf("it has a %s at entry %d, which no state machine has executed", items[0].Kind, items[0].Index)
	}
	return nil
}

func (o *groupOracle) isFeedItem(item *feed.Item, kind feed.Kind) bool {
	term := o.committedTerms[item.Index]
	e := o.entries[entryID{raft.Index(item.Index), term}]
	var want wire.Command
	if kind == feed.KindCommand {
		want, _ = wire.DecodeCommand(e.encoded) // the entry was executed, so it is valid
	}
	return item.Kind == kind && item.Term == uint64(term) && item.Time == e.time && item.Chain == e.chain && slices.Equal(item.Command, want.Command)
}

// MarkIndexInexact is called for a retry whose first execution has an unknown index.
func (d *serverCall) MarkIndexInexact() { d.inexact = true }

// checkIndex checks the index that a client has returned with the result of a command.
func (k *op) checkIndex(index uint64) {
	if k.err != nil || k.isReadOnly() || k.changeNumber == 0 {
		return
	}
	o := k.group
	executed := o.changes[k.changeNumber-1].index
	if index != executed && (index != 0 || o.rulesAfter(raft.Index(executed)).Finalized()) {
		o.world.fail(checkProposalIndex, "call %d was answered with the index %d, but was executed at entry %d", k.number, index, executed)
	}
}

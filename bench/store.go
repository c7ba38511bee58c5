package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// history describes the log that three servers hold before a restart: one term, with a no-op entry followed by
// commands. The benchmark writes it directly into the stores, and history.check verifies that servers accept the
// result.
type history struct {
	entries       int // number of commands
	commandBytes  int // size of each command
	keys          int // number of keys, which the commands write in turn
	blockEntries  int // number of commands per block
	afterSnapshot int // number of commands after the snapshot; negative means no snapshot
}

// next returns the index after the last entry. The no-op entry has index 1.
func (h history) next() raft.Index { return raft.Index(h.entries) + 2 }

// snapshotIndex returns the last index in the snapshot, or 0 if there is no snapshot.
func (h history) snapshotIndex() raft.Index {
	if h.afterSnapshot < 0 {
		return 0
	}
	return h.next() - 1 - raft.Index(h.afterSnapshot)
}

// key returns the key that command i writes. The multiplier scrambles the order, so that keys are not inserted sorted.
func (h history) key(i int) []byte {
	return fmt.Appendf(nil, "key-%08d", i*1_000_003%h.keys)
}

// command returns a put command of exactly h.bytes bytes.
func (h history) command(i int) []byte {
	key := h.key(i)
	return kv.Put(key, h.value(i, len(kv.Put(key, nil))))
}

func (h history) value(i, overhead int) []byte {
	value := fmt.Appendf(nil, "%d:", i)
	for len(value)+overhead < h.commandBytes {
		value = append(value, byte('a'+(i+len(value))%26))
	}
	return value
}

// lastWrite returns the key and the value of the last command.
func (h history) lastWrite() (key, value []byte) {
	i := h.entries - 1
	key = h.key(i)
	return key, h.value(i, len(kv.Put(key, nil)))
}

// store is one server's log and snapshots, open for writing.
type store struct {
	log   *pebblelog.Log
	files *persistentlog.Files
}

// logDir and snapshotDir follow the layout of a data directory.
func logDir(c *config.Config, m config.Member) string { return filepath.Join(c.DataDir(m), "log") }
func snapshotDir(c *config.Config, m config.Member) string {
	return filepath.Join(c.DataDir(m), "snapshots")
}

// write formats the stores of all members of c and fills them.
func (h history) write(c *config.Config) (err error) {
	birth := raft.Birth{Limits: c.Limits, Complete: true}
	var stores []store
	defer func() {
		for _, s := range stores {
			err = errors.Join(err, s.log.Close(), s.files.Close())
		}
	}()
	for _, m := range c.Members {
		if err := os.MkdirAll(filepath.Dir(c.DataDir(m)), 0o700); err != nil {
			return err
		}
		if err := c.Format(m.ID); err != nil {
			return err
		}
		var s store
		if s.log, err = pebblelog.Open(logDir(c, m), pebblelog.Options{}); err != nil {
			return err
		}
		if s.files, err = persistentlog.OpenFiles(snapshotDir(c, m), persistentlog.FilesOptions{}); err != nil {
			return errors.Join(err, s.log.Close())
		}
		stores = append(stores, s)
		identity, err := s.log.Identity()
		if err != nil {
			return err
		}
		birth.Membership.Voters = append(birth.Membership.Voters, raft.Member{ID: m.ID, Address: m.Address, Store: identity.Store})
	}
	w := historyWriter{history: h, stores: stores, bootstrap: birth, machine: kv.New(), next: 1}
	return w.write()
}

// historyWriter writes a history into all stores at once, so that each block is encoded only once.
type historyWriter struct {
	history   history
	stores    []store
	bootstrap raft.Birth
	machine   *kv.Machine
	next      raft.Index
	time      int64
	chain     uint64

	blocks          []raft.Block
	bytes           int
	commit          raft.Index
	pendingSnapshot *raft.SnapshotMeta // snapshot that is written but not yet recorded in the logs
}

const (
	historyTerm = 1
	blockNanos  = 1_000_000 // cluster time between two blocks
	saveBytes   = 4 << 20
)

func (w *historyWriter) write() error {
	first := persistentlog.Update{
		Group: raft.DefaultGroup, Birth: &w.bootstrap, Hard: &raft.HardState{Term: historyTerm, Vote: 1},
		Blocks: []raft.Block{w.encodeBlock(raft.KindNoOp, [][]byte{nil})},
	}
	if err := w.save(first); err != nil {
		return err
	}
	var bodies [][]byte
	for i := range w.history.entries {
		bodies = append(bodies, wire.AppendCommand(nil, wire.Command{Command: w.history.command(i)}))
		if len(bodies) < w.history.blockEntries && i+1 < w.history.entries {
			continue
		}
		if err := w.addCommands(bodies); err != nil {
			return err
		}
		bodies = bodies[:0]
	}
	return w.flush()
}

// encodeBlock encodes the bodies as the next entries, and advances the writer past them.
func (w *historyWriter) encodeBlock(kind raft.Kind, bodies [][]byte) raft.Block {
	buf := make([]byte, raft.BlockHeaderSize, raft.BlockHeaderSize+len(bodies)*(w.history.commandBytes+16))
	for _, body := range bodies {
		buf = raft.AppendEntry(buf, body)
	}
	meta := raft.BlockMeta{
		Group: raft.DefaultGroup, First: w.next, Count: uint32(len(bodies)), Term: historyTerm, Kind: kind, Time: w.time, Chain: w.chain,
	}
	b := raft.NewBlock(meta, buf)
	w.next, w.time, w.chain = b.Next(), w.time+blockNanos, b.ChainAfter()
	return b
}

func (w *historyWriter) addCommands(bodies [][]byte) error {
	b := w.encodeBlock(raft.KindCommand, bodies)
	if at := w.history.snapshotIndex(); b.First() <= at {
		if err := w.apply(b, min(at+1, b.Next())); err != nil {
			return err
		}
		if b.Next() > at {
			if err := w.writeSnapshot(b.Clip(b.First(), at+1)); err != nil {
				return err
			}
		}
	}
	w.blocks = append(w.blocks, b)
	if w.bytes += b.Size(); w.bytes >= saveBytes {
		return w.flush()
	}
	return nil
}

// apply executes the block's entries whose index is less than `to`.
func (w *historyWriter) apply(b raft.Block, to raft.Index) error {
	i := b.First()
	for body := range b.Entries() {
		if i >= to {
			return nil
		}
		c, err := wire.DecodeCommand(body)
		if err != nil {
			return err
		}
		w.machine.Apply(statemachine.Entry{Index: uint64(i), Term: historyTerm, Time: b.Time(), Command: c.Command})
		i++
	}
	return nil
}

// writeSnapshot writes a snapshot in the server's format. The state machine must have executed exactly the entries up
// to the end of b.
func (w *historyWriter) writeSnapshot(b raft.Block) error {
	meta := raft.SnapshotMeta{
		Group: raft.DefaultGroup, Index: b.Next() - 1, Term: historyTerm, Time: b.Time(), Chain: b.ChainAfter(),
		Membership: w.bootstrap.Membership, Limits: w.bootstrap.Limits,
	}
	applied := wire.AppendApplied(nil, wire.Applied{
		Index: uint64(meta.Index), Term: historyTerm, Time: meta.Time, Chain: meta.Chain,
		Membership: wire.AppendMembership(nil, meta.Membership),
	})
	for _, s := range w.stores {
		state, err := w.machine.Snapshot()
		if err != nil {
			return err
		}
		file, err := s.files.Create(meta)
		if err != nil {
			return err
		}
		if _, err = file.Write(raft.AppendEntry(nil, applied)); err == nil {
			_, err = state.WriteTo(file)
		}
		if err = errors.Join(err, state.Close()); err != nil {
			return errors.Join(err, file.Abort(false))
		}
		written, err := file.Commit()
		if err != nil {
			return err
		}
		w.pendingSnapshot = &written
	}
	return nil
}

// flush saves the buffered blocks, and then records any new snapshot in the logs. The saved commit index lags one save
// behind, as it does on a real leader.
func (w *historyWriter) flush() error {
	if len(w.blocks) > 0 {
		u := persistentlog.Update{Group: raft.DefaultGroup, Blocks: w.blocks, Commit: w.commit}
		if err := w.save(u); err != nil {
			return err
		}
		w.commit, w.blocks, w.bytes = w.next-1, nil, 0
	}
	if w.pendingSnapshot == nil {
		return nil
	}
	u := persistentlog.Update{Group: raft.DefaultGroup, Snapshot: w.pendingSnapshot, Commit: w.commit}
	w.pendingSnapshot = nil
	return w.save(u)
}

// save writes an update to all stores concurrently.
func (w *historyWriter) save(u persistentlog.Update) error {
	errs := make(chan error, len(w.stores))
	for _, s := range w.stores {
		go func() { errs <- s.log.Save([]persistentlog.Update{u}) }()
	}
	var all error
	for range w.stores {
		all = errors.Join(all, <-errs)
	}
	return all
}

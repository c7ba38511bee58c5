package apply

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/statestream"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// A machine that restores a stream switches to the new state before the log points to that state. InstallRecord is the
// local record that explains such a machine after a crash (design/storage.md#streams). It has the id of the store, and
// then the stream's metadata.
const InstallRecord = "installing"

// Streams reports whether a state machine has declared itself, and not only a part of itself, a statemachine.Streamer.
func Streams(m statemachine.StateMachine) bool {
	streamer, ok := m.(statemachine.Streamer)
	return ok && Syncs(m) && reflect.ValueOf(m).Comparable() && streamer.StreamingMachine() == m
}

// RestoreStream replaces the state with a stream, whose end the caller releases once the log may be replaced. The caller
// must then call Sync, save meta as the log's sync point, and call Restore with that.
//
// If abandoned is not nil, the state is unchanged. After any other error the replica must stop.
func (a *Applier) RestoreStream(from *statestream.Receiver, meta raft.SnapshotMeta) (abandoned, err error) {
	if a.restoreErr != nil {
		return nil, a.restoreErr
	}
	s := &streamRestore{a: a, from: from, meta: meta}
	defer func() {
		s.lockQueries()
		a.restoreErr = err
		a.stateMu.Unlock()
	}()
	defer panics.Recover(func() string { return fmt.Sprintf("restore at %d", meta.Index) }, &err)
	return s.run()
}

// streamRestore is the state of one call to RestoreStream. Unlike replaceState, it lets queries read the old state until
// the machine gets the last byte.
type streamRestore struct {
	a        *Applier
	from     *statestream.Receiver
	meta     raft.SnapshotMeta
	locked   bool  // it holds Applier.stateMu
	switched bool  // the last byte has been read, so the machine may have the new state
	readErr  error // the error of all further reads
}

func (s *streamRestore) run() (abandoned, err error) {
	a, state := s.a, bufio.NewReaderSize(s, BufferBytes)
	at, images, err := readHeaderOf(state, s.meta)
	if err != nil {
		return err, nil
	}
	rules := at.ActiveRules()
	if err := a.program.checkRules(rules); err != nil {
		return nil, fmt.Errorf("cannot restore at %d: %w", s.meta.Index, err)
	}
	if err := s.announce(rules); err != nil {
		return nil, fmt.Errorf("cannot restore at %d: %w", s.meta.Index, err)
	}
	switch err := s.restoreMachine(state, encodeRecords(at, images)); {
	case err != nil && !s.switched:
		return err, s.announce(a.stateRules())
	case err != nil:
		return nil, fmt.Errorf("cannot restore at %d: %w", s.meta.Index, err)
	case !s.switched:
		return nil, fmt.Errorf("cannot restore at %d: RestoreDurable has returned before the end of the snapshot, which a Streamer must not "+
			"do; correct the program, and empty the state machine's storage", s.meta.Index)
	}
	a.touched.Store(true)
	if err := s.announce(rules); err != nil { // A restore may overwrite the machine's copy of its version.
		return nil, fmt.Errorf("cannot restore at %d: %w", s.meta.Index, err)
	}
	a.adoptSnapshot(s.meta, at, images)
	a.Inspect()
	return nil, nil
}

func (s *streamRestore) restoreMachine(state io.Reader, records []statemachine.Record) error {
	defer PinThread(s.a.durable)()
	return panics.Private(s.a.durable.RestoreDurable(state, uint64(s.meta.Index), records))
}

func (s *streamRestore) announce(rules wire.Rules) error {
	if !s.locked {
		s.a.stateMu.Lock()
		defer s.a.stateMu.Unlock()
	}
	return s.a.program.announce(rules)
}

func (s *streamRestore) lockQueries() {
	if !s.locked {
		s.a.stateMu.Lock()
		s.locked = true
	}
}

// Read implements io.Reader. It returns the last byte only after InstallRecord is durable.
func (s *streamRestore) Read(p []byte) (n int, err error) {
	if s.readErr != nil || len(p) == 0 {
		return 0, s.readErr
	}
	if n, s.readErr = s.from.Read(p); !errors.Is(s.readErr, io.EOF) {
		return n, s.readErr
	}
	a, store := s.a, s.a.feed.coverage.store
	record := wire.AppendSnapshotMeta(slices.Clone(store[:]), s.meta.AsSyncPoint())
	if err := a.feed.records.WriteRecord(a.group, InstallRecord, record); err != nil {
		s.readErr = fmt.Errorf("cannot record the installation: %w", err)
		return 0, s.readErr
	}
	a.waiting.wakeAll()
	s.lockQueries()
	a.restartFeed(s.meta.Index)
	s.switched, p[0] = true, s.from.LastByte()
	return 1, nil
}

// InterruptedInstall returns the sync point of a stream that the previous process run may have left half installed, or
// zero. Call it before Start. A damaged record counts as none: Start then refuses a machine that is ahead of the log.
func (a *Applier) InterruptedInstall() (meta raft.SnapshotMeta, err error) {
	if a.durable == nil || a.feed.records == nil {
		return meta, nil
	}
	store := a.feed.coverage.store
	record, err := a.feed.records.ReadRecord(a.group, InstallRecord)
	if errors.Is(err, persistentlog.ErrNoRecord) {
		return meta, nil
	}
	a.staleInstall = true
	if errors.Is(err, persistentlog.ErrDamaged) {
		return meta, nil
	}
	if err != nil || len(record) < len(store) || !slices.Equal(record[:len(store)], store[:]) {
		return meta, err
	}
	return wire.DecodeSnapshotMeta(record[len(store):])
}

// resumeInstall makes a start continue as if the log already pointed to s.Installing, if the machine has that state.
func (s *startup) resumeInstall(at wire.Applied) error {
	meta := s.Installing
	if meta.IsZero() || at.Index != uint64(meta.Index) || at.Term != uint64(meta.Term) || at.Chain != meta.Chain {
		return nil
	}
	if !Syncs(s.a.machine) {
		return fmt.Errorf("the server stopped while it installed the state at entry %d: start it once with a state machine that has SyncDurable", meta.Index)
	}
	s.Snapshot, s.First, s.Next, s.Installs = meta, meta.Index+1, meta.Index+1, true
	return nil
}

// settleInstall ends a successful start. It syncs a state that must still be installed, because the previous process may
// have ended before its own sync. Otherwise it deletes any InstallRecord.
func (s *startup) settleInstall() error {
	switch {
	case s.Installs:
		_, err := s.a.Sync()
		return err
	case s.a.staleInstall:
		return s.a.deleteInstallRecord()
	}
	return nil
}

func (a *Applier) deleteInstallRecord() error {
	if err := a.feed.records.DeleteRecord(a.group, InstallRecord); err != nil {
		return fmt.Errorf("cannot delete the record of a finished installation: %w", err)
	}
	return nil
}

package rivals

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// apply executes committed entries and wakes the clients that wait for them.
func (m *etcdMember) apply() {
	conf := &raftpb.ConfState{}
	for work := range m.toApply {
		var err error
		if work.conf != nil {
			conf = work.conf
		}
		if work.snapshot != nil {
			conf = work.snapshot.GetMetadata().GetConfState()
			err = m.restore(work.snapshot)
		}
		for _, e := range work.entries {
			m.execute(e)
		}
		if m.leading.Load() {
			m.proposals.markApplied(work.entries)
		}
		due := m.applied.Load() >= m.snapshotted+etcdSnapshotEntries
		if err == nil && due && len(work.entries) > 0 {
			<-work.saved
			err = m.takeSnapshot(conf)
		}
		if err != nil {
			m.fail(err) // Keep draining the channel, so that the member's loop does not block.
		}
	}
}

func (m *etcdMember) execute(e *raftpb.Entry) {
	if data := e.GetData(); e.GetType() == raftpb.EntryNormal && len(data) >= 8 {
		m.machine.Apply(data[8:])
	}
	m.applied.Store(e.GetIndex())
}

// awaitApplied waits until the member has applied the entry at the read index.
func (m *etcdMember) awaitApplied(index uint64, closed <-chan struct{}) error {
	for m.applied.Load() < index {
		select {
		case <-closed:
			return errors.New("closed")
		case <-time.After(50 * time.Microsecond): // Polling is needed only if writes run concurrently.
		}
	}
	return nil
}

// takeSnapshot saves the state and compacts the log, like the etcd server.
func (m *etcdMember) takeSnapshot(conf *raftpb.ConfState) error {
	index := m.applied.Load()
	made, err := m.memory.CreateSnapshot(index, conf, m.machine.Image())
	if err != nil {
		return fmt.Errorf("snapshot at index %d: %w", index, err)
	}
	if err := errors.Join(m.disk.SaveSnap(made), m.disk.Release(made)); err != nil {
		return err
	}
	if index > etcdCatchUpEntries {
		if err := m.memory.Compact(index - etcdCatchUpEntries); err != nil && !errors.Is(err, raft.ErrCompacted) {
			return err
		}
	}
	m.snapshotted = index
	return nil
}

// restore loads the state from a snapshot.
func (m *etcdMember) restore(s *raftpb.Snapshot) error {
	m.applied.Store(s.GetMetadata().GetIndex())
	m.snapshotted = m.applied.Load()
	return m.machine.Restore(bytes.NewReader(s.GetData()))
}

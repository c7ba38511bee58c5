package rivals

import (
	"errors"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/snap"
	"go.etcd.io/etcd/server/v3/storage"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// etcdMember is one member. Its loop saves and sends entries, and a second goroutine applies them.
type etcdMember struct {
	id        uint64
	raft      *raft.RawNode // used only by the loop
	inbox     etcdInbox
	memory    *raft.MemoryStorage
	disk      storage.Storage
	links     map[uint64]*etcdLink // by receiver
	conns     []net.Conn           // in both directions
	machine   Tally
	proposals *etcdProposals
	reads     chan raft.ReadState
	stop      <-chan struct{}
	running   sync.WaitGroup
	failed    atomic.Pointer[error]
	leading   atomic.Bool

	toApply     chan etcdApplyWork
	applied     atomic.Uint64
	snapshotted uint64 // index of the last snapshot; used only by the apply goroutine
}

// etcdApplyWork is the work that one iteration of the loop passes to the apply goroutine.
type etcdApplyWork struct {
	entries  []*raftpb.Entry
	conf     *raftpb.ConfState // new membership; nil if unchanged
	snapshot *raftpb.Snapshot  // snapshot to restore
	saved    chan struct{}     // closed once the entries of this iteration are saved
}

// These are the etcd server's defaults: https://etcd.io/docs/v3.6/op-guide/maintenance/#raft-log-retention
const (
	etcdSnapshotEntries = 10_000
	etcdCatchUpEntries  = 5_000
)

// openMember opens the member, but does not run it. The raft settings follow
// https://github.com/etcd-io/etcd/blob/main/contrib/raftexample/raft.go.
// The heartbeat interval of 100 ms and the election timeout of 1 s are what https://etcd.io/docs/v3.6/tuning/
// recommends for a local network.
func (c *etcdRaft) openMember(dir string, id uint64) error {
	m := &etcdMember{
		id: id, proposals: c.proposals,
		inbox: etcdInbox{wake: make(chan struct{}, 1)}, reads: make(chan raft.ReadState, 16), stop: c.closed, toApply: make(chan etcdApplyWork, 1024),
		links: map[uint64]*etcdLink{},
	}
	err := m.open(dir)
	if err != nil {
		return err
	}
	config := &raft.Config{
		ID: m.id, ElectionTick: 10, HeartbeatTick: 1, Storage: m.memory,
		MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 256, MaxUncommittedEntriesSize: 1 << 30, CheckQuorum: true, PreVote: true,
		Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	}
	raft.SetLogger(config.Logger)
	if m.raft, err = raft.NewRawNode(config); err != nil {
		return err
	}
	if err := m.raft.Bootstrap([]raft.Peer{{ID: 1}, {ID: 2}, {ID: 3}}); err != nil {
		return err
	}
	c.member = m
	return nil
}

// open creates the log and the directory for snapshots.
func (m *etcdMember) open(dir string) error {
	quiet, logs, files := zap.NewNop(), filepath.Join(dir, "wal"), filepath.Join(dir, "snap")
	if err := os.MkdirAll(files, 0o700); err != nil {
		return err
	}
	m.memory = raft.NewMemoryStorage()
	w, err := wal.Create(quiet, logs, nil)
	if err != nil {
		return err
	}
	m.disk = storage.NewStorage(quiet, w, snap.New(quiet, files))
	return nil
}

// run is the loop described in https://pkg.go.dev/go.etcd.io/raft/v3#hdr-Usage. It uses a RawNode, so that it can
// propose all pending commands at once. Calling Node.Propose for each command would send each follower one message per
// command, and would halve the throughput.
func (m *etcdMember) run() {
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	defer close(m.toApply)
	for leading := false; ; {
		select {
		case <-ticker.C:
			m.raft.Tick()
		case <-m.inbox.wake:
			runtime.Gosched() // Let the clients that were just woken propose again first.
			if !m.inbox.deliver(m.raft) {
				m.proposals.retryAll()
			}
		case <-m.stop:
			return
		}
		for m.raft.HasReady() {
			select {
			case <-ticker.C:
				m.raft.Tick()
			default:
			}
			ready := m.raft.Ready()
			if ready.SoftState != nil {
				leading = ready.RaftState == raft.StateLeader
				m.leading.Store(leading)
				m.proposals.retryAll()
			}
			for _, state := range ready.ReadStates {
				select {
				case m.reads <- state:
				default: // The reader has given up, or will retry.
				}
			}
			if err := m.handleReady(ready, leading); err != nil {
				m.fail(err)
				return
			}
			m.raft.Advance(ready)
			if !m.inbox.deliver(m.raft) {
				m.proposals.retryAll()
			}
		}
	}
}

// handleReady saves and sends the contents of a Ready, and passes the committed entries to the apply goroutine.
func (m *etcdMember) handleReady(ready raft.Ready, leading bool) error {
	work := etcdApplyWork{entries: ready.CommittedEntries, saved: make(chan struct{})}
	for _, e := range ready.CommittedEntries {
		if e.GetType() == raftpb.EntryConfChange {
			change := &raftpb.ConfChange{}
			if err := proto.Unmarshal(e.GetData(), change); err != nil {
				return err
			}
			work.conf = m.raft.ApplyConfChange(change)
		}
	}
	restore := !raft.IsEmptySnap(ready.Snapshot)
	if !restore && len(work.entries) > 0 {
		m.toApply <- work
	}
	if leading { // The leader sends before its own write (Raft dissertation, 10.2.1).
		m.send(ready.Messages)
	}
	if restore {
		if err := m.disk.SaveSnap(ready.Snapshot); err != nil {
			return err
		}
	}
	if err := m.disk.Save(ready.HardState, ready.Entries); err != nil {
		return err
	}
	if restore {
		if err := errors.Join(m.disk.Sync(), m.memory.ApplySnapshot(ready.Snapshot)); err != nil {
			return err
		}
		work.snapshot = ready.Snapshot
		m.toApply <- work
	}
	if err := m.memory.Append(ready.Entries); err != nil {
		return err
	}
	close(work.saved)
	if !leading {
		m.send(ready.Messages)
	}
	return nil
}

// send queues messages. A snapshot has only a few bytes, so its message contains it.
func (m *etcdMember) send(messages []*raftpb.Message) {
	for _, message := range messages {
		queued, to := m.transmit(message), message.GetTo()
		if !queued {
			m.inbox.call(func(r *raft.RawNode) { r.ReportUnreachable(to) })
		}
		if message.GetType() == raftpb.MsgSnap {
			status := raft.SnapshotFailure
			if queued {
				status = raft.SnapshotFinish
			}
			m.inbox.call(func(r *raft.RawNode) { r.ReportSnapshot(to, status) })
		}
	}
}

// fail records the first error that occurs before the cluster is closed.
func (m *etcdMember) fail(err error) {
	select {
	case <-m.stop:
	default:
		if err != nil {
			m.failed.CompareAndSwap(nil, &err)
		}
	}
}

// close waits for the member's goroutines. Close m.stop first.
func (m *etcdMember) close() (err error) {
	for _, conn := range m.conns {
		_ = conn.Close() // The measurement has ended, so unsent messages do not matter.
	}
	m.running.Wait()
	if failed := m.failed.Load(); failed != nil {
		err = *failed
	}
	return errors.Join(err, m.disk.Close())
}

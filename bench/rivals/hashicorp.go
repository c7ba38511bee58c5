package rivals

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

// Hashicorp is a member of github.com/hashicorp/raft with github.com/hashicorp/raft-wal.
type Hashicorp struct {
	raft      *raft.Raft
	transport *raft.NetworkTransport
	wal       *wal.WAL
	retries   atomic.Uint64
	closed    chan struct{}
}

// hashicorpTally is the Cluster of hashicorp/raft.
type hashicorpTally struct {
	*Hashicorp
	machine hashicorpMachine
}

// StartHashicorp starts one member of hashicorp/raft.
func StartHashicorp(dir string, addresses []string, id uint64) (_ Cluster, err error) {
	m := new(hashicorpTally)
	m.Hashicorp, err = startHashicorp(raft.DefaultConfig(), &m.machine, dir, addresses, id)
	return m, err
}

// StartHashicorpWith starts a member with another state machine, whose results are errors or nil. It takes snapshots as often as
// Consul does: https://developer.hashicorp.com/consul/docs/reference/agent/configuration-file/raft
func StartHashicorpWith(machine raft.BatchingFSM, dir string, addresses []string, id uint64) (*Hashicorp, error) {
	config := raft.DefaultConfig()
	config.SnapshotInterval, config.SnapshotThreshold = 30*time.Second, 16384
	return startHashicorp(config, machine, dir, addresses, id)
}

func startHashicorp(config *raft.Config, machine raft.BatchingFSM, dir string, addresses []string, id uint64) (*Hashicorp, error) {
	m := &Hashicorp{closed: make(chan struct{})}
	if err := m.start(config, machine, MemberDir(dir, id), addresses[id-1], addresses); err != nil {
		return nil, errors.Join(fmt.Errorf("member %d: %w", id, err), m.Close())
	}
	if id != callingMember {
		go m.passLeadershipTo(addresses[callingMember-1])
	}
	return m, nil
}

// start opens the member. The settings are those of https://pkg.go.dev/github.com/hashicorp/raft#DefaultConfig, except
// for the batching options in https://pkg.go.dev/github.com/hashicorp/raft#Config. BatchApplyCh is on, and
// MaxAppendEntries is at its maximum; without that, 2,048 clients reach a fifth of the throughput. A cache in front of
// the log holds all commands in flight (https://pkg.go.dev/github.com/hashicorp/raft#LogCache). The log is raft-wal
// with its defaults, which syncs once per append (https://pkg.go.dev/github.com/hashicorp/raft-wal).
func (m *Hashicorp) start(config *raft.Config, machine raft.BatchingFSM, dir, own string, addresses []string) (err error) {
	config.LocalID = raft.ServerID(own)
	config.Logger = hclog.NewNullLogger()
	config.BatchApplyCh = true
	config.MaxAppendEntries = 1024
	if err := os.MkdirAll(filepath.Join(dir, "log"), 0o700); err != nil {
		return err
	}
	if m.wal, err = wal.Open(filepath.Join(dir, "log"), wal.WithLogger(config.Logger)); err != nil {
		return err
	}
	cached, err := raft.NewLogCache(8192, m.wal)
	if err != nil {
		return err
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, config.Logger)
	if err != nil {
		return err
	}
	if m.transport, err = raft.NewTCPTransport(own, nil, 3, startTimeout, io.Discard); err != nil {
		return err
	}
	var founders raft.Configuration
	for _, a := range addresses {
		founders.Servers = append(founders.Servers, raft.Server{ID: raft.ServerID(a), Address: raft.ServerAddress(a)})
	}
	if err := raft.BootstrapCluster(config, cached, m.wal, snapshots, m.transport, founders); err != nil {
		return err
	}
	m.raft, err = raft.NewRaft(config, machine, cached, m.wal, snapshots, m.transport)
	return err
}

// passLeadershipTo transfers leadership whenever this member has it, because only a leader can request a transfer.
func (m *Hashicorp) passLeadershipTo(address string) {
	for {
		select {
		case <-m.raft.LeaderCh():
		case <-m.closed:
			return
		}
		for m.raft.State() == raft.Leader {
			transfer := m.raft.LeadershipTransferToServer(raft.ServerID(address), raft.ServerAddress(address))
			if err := transfer.Error(); err != nil {
				fmt.Fprintln(os.Stderr, "retrying the transfer of leadership:", err)
			}
		}
	}
}

// AwaitLeader implements Cluster.
func (m *Hashicorp) AwaitLeader() error {
	return waitUntil("electing a leader", func() error {
		if m.raft.State() != raft.Leader {
			return errNotLeader
		}
		return nil
	})
}

// asLeader waits for a call, and repeats it after each change of the leader.
func (m *Hashicorp) asLeader(call func() raft.Future) error {
	for {
		err := call().Error()
		if !errors.Is(err, raft.ErrNotLeader) && !errors.Is(err, raft.ErrLeadershipLost) {
			return err
		}
		m.retries.Add(1)
		if err := m.AwaitLeader(); err != nil {
			return err
		}
	}
}

// Propose implements Cluster.
func (m *Hashicorp) Propose(command []byte) error {
	var applied raft.ApplyFuture
	err := m.asLeader(func() raft.Future {
		applied = m.raft.Apply(command, 0)
		return applied
	})
	if err == nil {
		err, _ = applied.Response().(error)
	}
	return err
}

// VerifyLeader must precede a read: https://pkg.go.dev/github.com/hashicorp/raft#Raft.VerifyLeader
func (m *Hashicorp) VerifyLeader() error { return m.asLeader(m.raft.VerifyLeader) }

// Query ignores the deadline, because VerifyLeader takes none.
func (m *hashicorpTally) Query(_ context.Context) error {
	if err := m.VerifyLeader(); err != nil {
		return err
	}
	return m.machine.Read()
}

// Retries implements Cluster.
func (m *Hashicorp) Retries() uint64 { return m.retries.Load() }

// Close implements Cluster.
func (m *Hashicorp) Close() (err error) {
	close(m.closed)
	if m.raft != nil {
		err = m.raft.Shutdown().Error()
	}
	if m.transport != nil {
		err = errors.Join(err, m.transport.Close())
	}
	if m.wal != nil {
		err = errors.Join(err, m.wal.Close())
	}
	return err
}

// hashicorpMachine adapts Tally to raft.BatchingFSM.
type hashicorpMachine struct{ Tally }

func (m *hashicorpMachine) Apply(l *raft.Log) any {
	m.Tally.Apply(l.Data)
	return nil
}

func (m *hashicorpMachine) ApplyBatch(logs []*raft.Log) []any {
	for _, l := range logs {
		if l.Type == raft.LogCommand {
			m.Tally.Apply(l.Data)
		}
	}
	return make([]any, len(logs))
}

func (m *hashicorpMachine) Snapshot() (raft.FSMSnapshot, error) {
	return hashicorpSnapshot{m.Image()}, nil
}

func (m *hashicorpMachine) Restore(r io.ReadCloser) error {
	return errors.Join(m.Tally.Restore(r), r.Close())
}

type hashicorpSnapshot struct{ Image }

func (i hashicorpSnapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := i.WriteTo(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (hashicorpSnapshot) Release() {}

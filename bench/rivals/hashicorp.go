package rivals

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

// hashicorpRaft is github.com/hashicorp/raft with github.com/hashicorp/raft-wal.
type hashicorpRaft struct {
	dir       string
	addresses []string
	members   []*hashicorpMember
	leader    atomic.Pointer[hashicorpMember]
	retries   atomic.Uint64
}

type hashicorpMember struct {
	raft      *raft.Raft
	transport *raft.NetworkTransport
	wal       *wal.WAL
	machine   *hashicorpMachine
}

// StartHashicorp starts three members of hashicorp/raft below dir.
func StartHashicorp(dir string) (Cluster, error) {
	c := &hashicorpRaft{dir: dir}
	var err error
	if c.addresses, err = FreeAddresses(memberCount); err != nil {
		return nil, err
	}
	for i := range memberCount {
		if err := c.start(i); err != nil {
			return nil, errors.Join(fmt.Errorf("member %d: %w", i+1, err), c.Close())
		}
	}
	if err := c.AwaitLeader(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, c.Propose([]byte("first"))
}

// start starts member i. The settings are those of https://pkg.go.dev/github.com/hashicorp/raft#DefaultConfig, except
// for the batching options in https://pkg.go.dev/github.com/hashicorp/raft#Config. BatchApplyCh is on, and
// MaxAppendEntries is at its maximum; without that, 2,048 clients reach a fifth of the throughput. A cache in front of
// the log holds all commands in flight (https://pkg.go.dev/github.com/hashicorp/raft#LogCache). The log is raft-wal
// with its defaults, which syncs once per append (https://pkg.go.dev/github.com/hashicorp/raft-wal).
func (c *hashicorpRaft) start(i int) (err error) {
	m := &hashicorpMember{machine: &hashicorpMachine{}}
	config, dir := raft.DefaultConfig(), memberDir(c.dir, i)
	config.LocalID = raft.ServerID(c.addresses[i])
	config.Logger = hclog.NewNullLogger()
	config.BatchApplyCh = true
	config.MaxAppendEntries = 1024
	if err := os.MkdirAll(filepath.Join(dir, "log"), 0o700); err != nil {
		return err
	}
	if m.wal, err = wal.Open(filepath.Join(dir, "log"), wal.WithLogger(config.Logger)); err != nil {
		return err
	}
	c.members = append(c.members, m)
	cached, err := raft.NewLogCache(8192, m.wal)
	if err != nil {
		return err
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, config.Logger)
	if err != nil {
		return err
	}
	if m.transport, err = raft.NewTCPTransport(c.addresses[i], nil, 3, startTimeout, io.Discard); err != nil {
		return err
	}
	var founders raft.Configuration
	for _, a := range c.addresses {
		founders.Servers = append(founders.Servers, raft.Server{ID: raft.ServerID(a), Address: raft.ServerAddress(a)})
	}
	if err := raft.BootstrapCluster(config, cached, m.wal, snapshots, m.transport, founders); err != nil {
		return err
	}
	m.raft, err = raft.NewRaft(config, m.machine, cached, m.wal, snapshots, m.transport)
	return err
}

func (c *hashicorpRaft) AwaitLeader() error { return waitUntil("electing a leader", c.findLeader) }

func (c *hashicorpRaft) findLeader() error {
	for _, m := range c.members {
		if m.raft.State() == raft.Leader {
			c.leader.Store(m)
			return nil
		}
	}
	return errors.New("no member is leader")
}

// callLeader calls do on the leader, and retries after each leader change.
func (c *hashicorpRaft) callLeader(do func(*raft.Raft) error) error {
	for {
		err := do(c.leader.Load().raft)
		if !errors.Is(err, raft.ErrNotLeader) && !errors.Is(err, raft.ErrLeadershipLost) {
			return err
		}
		c.retries.Add(1)
		if err := c.AwaitLeader(); err != nil {
			return err
		}
	}
}

func (c *hashicorpRaft) Propose(command []byte) error {
	return c.callLeader(func(leader *raft.Raft) error { return leader.Apply(command, 0).Error() })
}

// Query confirms the leader and reads its state: https://pkg.go.dev/github.com/hashicorp/raft#Raft.VerifyLeader
// That call takes no deadline.
func (c *hashicorpRaft) Query(_ context.Context) error {
	return c.callLeader(func(leader *raft.Raft) error {
		if err := leader.VerifyLeader().Error(); err != nil {
			return err
		}
		return c.leader.Load().machine.Read()
	})
}

func (c *hashicorpRaft) Retries() uint64 { return c.retries.Load() }

func (c *hashicorpRaft) Close() (err error) {
	for _, m := range c.members {
		if m.raft != nil {
			err = errors.Join(err, m.raft.Shutdown().Error())
		}
		if m.transport != nil {
			err = errors.Join(err, m.transport.Close())
		}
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

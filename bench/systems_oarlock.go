package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// oarlockSystem is three oarlock servers with default settings, except for the kind of log. It serves the benchmarks
// that restart a server or add one.
type oarlockSystem struct {
	config       *config.Config
	options      rivals.Options
	servers      []*config.Server
	machines     []*oarlockMachine
	leader       atomic.Pointer[config.Server]
	leaderSearch sync.Mutex // held while a client searches for a new leader
	retries      atomic.Uint64
}

// startOarlock starts or restarts three servers below dir.
func startOarlock(log, dir string, options rivals.Options) (System, error) {
	s := &oarlockSystem{options: options}
	path := filepath.Join(dir, "cluster.toml")
	loaded, err := config.Load(path)
	if errors.Is(err, fs.ErrNotExist) {
		loaded, err = newConfig(dir, func(c *config.Config) { c.Log.Kind = log })
		for id := 1; err == nil && id <= len(loaded.Members); id++ {
			err = loaded.Format(raft.ServerID(id))
		}
	}
	if err != nil {
		return nil, err
	}
	s.config = loaded
	if options.Election > 0 {
		s.config.Timing.ElectionTimeoutMin, s.config.Timing.ElectionTimeoutMax = options.Election, 2*options.Election
	}
	for _, m := range s.config.Members {
		if err := s.open(m.ID); err != nil {
			return nil, errors.Join(fmt.Errorf("server %d: %w", m.ID, err), s.Close())
		}
	}
	if err := s.findLeader(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *oarlockSystem) open(id raft.ServerID) error {
	machine := &oarlockMachine{Tally: rivals.Tally{Padding: s.options.StateBytes}}
	opened, err := s.config.OpenServerWith(id, machine, nil, func(o *server.Options) {
		if s.options.KeepLog { // Disable automatic snapshots.
			o.Group.SnapshotReplayTime, o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = time.Hour, 16<<30, 16<<30
		}
		// Compact the log, so that a new member needs the snapshot.
		if s.options.StateBytes > 0 {
			o.Group.SnapshotKeepBytes = 1
		}
	})
	if err != nil {
		return err
	}
	s.servers, s.machines = append(s.servers, opened), append(s.machines, machine)
	return nil
}

// findLeader waits until a server reports itself as leader and has applied a command.
func (s *oarlockSystem) findLeader() error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	for {
		for _, at := range s.servers {
			if st, ok := at.GroupStatus(raft.DefaultGroup); !ok || st.Role != raft.RoleLeader {
				continue
			}
			if _, err := at.Propose(ctx, raft.DefaultGroup, []byte("first")); err == nil {
				s.leader.Store(at)
				return nil
			}
		}
		if ctx.Err() != nil {
			return fmt.Errorf("no leader after %s", startTimeout)
		}
		time.Sleep(time.Millisecond)
	}
}

func (s *oarlockSystem) Propose(command []byte) error {
	return s.callLeader(func(leader *config.Server) error {
		_, err := leader.Propose(context.Background(), raft.DefaultGroup, command)
		return err
	})
}

func (s *oarlockSystem) Query() error {
	return s.callLeader(func(leader *config.Server) error {
		_, err := leader.Query(context.Background(), raft.DefaultGroup, nil)
		return err
	})
}

func isLeaderChange(err error) bool {
	return err != nil && (errors.Is(err, server.ErrNotLeader) || errors.Is(err, server.ErrNoLeader) || errors.Is(err, server.ErrUnknown))
}

// callLeader calls do on the leader, and retries after each leader change. The results table shows the number of
// retries.
func (s *oarlockSystem) callLeader(do func(*config.Server) error) error {
	for {
		leader := s.leader.Load()
		err := do(leader)
		if !isLeaderChange(err) {
			return err
		}
		s.retries.Add(1)
		s.leaderSearch.Lock()
		if s.leader.Load() == leader {
			err = s.findLeader()
		} else {
			err = nil
		}
		s.leaderSearch.Unlock()
		if err != nil {
			return err
		}
	}
}

func (s *oarlockSystem) Retries() uint64 { return s.retries.Load() }

func (s *oarlockSystem) Applied() (all []uint64) {
	for _, m := range s.machines {
		all = append(all, m.Count())
	}
	return all
}

// Snapshot takes two snapshots, because a server keeps the log entries after the older one.
func (s *oarlockSystem) Snapshot() error {
	for range 2 {
		if err := s.Propose([]byte("snapshot")); err != nil {
			return err
		}
		for _, at := range s.servers {
			if err := at.TakeSnapshot(context.Background(), raft.DefaultGroup); err != nil {
				return err
			}
		}
	}
	return nil
}

// Join adds a learner.
func (s *oarlockSystem) Join() error {
	address, err := freeAddresses(1)
	if err != nil {
		return err
	}
	added := config.Member{ID: raft.ServerID(len(s.config.Members) + 1), Address: address[0]}
	added.Data = s.config.Members[0].Data + "-joined"
	if err := errors.Join(s.config.AddMember(added), s.config.FormatJoining(added.ID), s.open(added.ID)); err != nil {
		return err
	}
	store, err := s.storeOf(added)
	if err != nil {
		return err
	}
	change := raft.MembershipChange{Changes: []raft.Change{{
		Kind: raft.ChangeAddLearner, Member: raft.Member{ID: added.ID, Address: added.Address, Store: store},
	}}}
	_, err = s.leader.Load().ChangeMembership(context.Background(), raft.DefaultGroup, change)
	return err
}

// storeOf asks a server for the id of its store, as `oarlock member add` does.
func (s *oarlockSystem) storeOf(m config.Member) (store raft.StoreID, err error) {
	c, err := client.New(client.Options{Addresses: map[raft.ServerID]string{m.ID: m.Address}, Cluster: s.config.Cluster})
	if err != nil {
		return store, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	status, err := c.Status(ctx)
	return status.Store, errors.Join(err, c.Close())
}

func (s *oarlockSystem) Close() error {
	var errs []error
	for _, at := range s.servers {
		errs = append(errs, at.Err(), at.Close())
	}
	return errors.Join(errs...)
}

// oarlockMachine adapts rivals.Tally to oarlock's state machine interfaces.
type oarlockMachine struct{ rivals.Tally }

func (m *oarlockMachine) Apply(e statemachine.Entry) []byte {
	m.Tally.Apply(e.Command)
	return nil
}

func (m *oarlockMachine) ApplyBatch(entries []statemachine.Entry, _ [][]byte) {
	for i := range entries {
		m.Tally.Apply(entries[i].Command)
	}
}

// ConcurrentQuery declares that Query may run concurrently with ApplyBatch.
func (m *oarlockMachine) ConcurrentQuery() {}

func (m *oarlockMachine) Query([]byte) ([]byte, error) { return nil, m.Read() }

func (m *oarlockMachine) Snapshot() (statemachine.Snapshot, error) {
	return oarlockSnapshot{m.Image()}, nil
}

func (m *oarlockMachine) Restore(r io.Reader) error { return m.Tally.Restore(r) }

type oarlockSnapshot struct{ rivals.Image }

func (oarlockSnapshot) Close() error { return nil }

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// nodeCalls selects the state machine and the propose call that a benchmark uses with oarlock.Node.
type nodeCalls struct {
	machine func(startOptions) oarlock.StateMachine
	propose func(*oarlock.Node, []byte) error
}

func newTallyMachine(o startOptions) oarlock.StateMachine {
	return &oarlockMachine{Tally: rivals.Tally{Padding: o.StateBytes}}
}

// counterCalls uses Node.Propose, as the README does.
var counterCalls = nodeCalls{newTallyMachine, func(n *oarlock.Node, command []byte) error {
	_, err := n.Propose(context.Background(), command)
	return err
}}

// serverCalls uses Server.Propose, which makes a single attempt without a session and works only on the leader.
var serverCalls = nodeCalls{newTallyMachine, func(n *oarlock.Node, command []byte) error {
	_, err := n.Server().Propose(context.Background(), raft.DefaultGroup, command)
	return err
}}

// modelBytesMax is the largest command with which a Model is measured.
const modelBytesMax = 128

type (
	tallyState   struct{ Count, Digest uint64 }
	tallyCommand struct {
		Amount uint64
		Note   []byte
	}
)

var tallyModel = oarlock.NewModel(&tallyState{}, func(s *tallyState, _ oarlock.Entry, c tallyCommand) (uint64, error) {
	s.Count, s.Digest = s.Count+c.Amount, s.Digest*31+uint64(len(c.Note))
	return s.Count, nil
})

var modelCalls = nodeCalls{func(startOptions) oarlock.StateMachine { return tallyModel.New() }, func(n *oarlock.Node, command []byte) error {
	_, err := tallyModel.Propose(context.Background(), n, tallyCommand{Amount: 1, Note: command})
	return err
}}

// storeKeys is the number of keys that storeCalls overwrites in turn.
const storeKeys = 100_000

var storePuts atomic.Uint64

var storeCalls = nodeCalls{func(startOptions) oarlock.StateMachine { return kv.New() }, func(n *oarlock.Node, value []byte) error {
	_, err := n.Propose(context.Background(), kv.Put(binary.BigEndian.AppendUint64(nil, storePuts.Add(1)%storeKeys), value))
	return err
}}

// nodeSystem is three nodes of the root package with default settings, except for the kind of log.
type nodeSystem struct {
	calls   nodeCalls
	nodes   []*oarlock.Node
	leader  atomic.Pointer[oarlock.Node]
	retries atomic.Uint64
	network io.Closer
}

func threeMembers() (members []oarlock.Member, err error) {
	addresses, err := freeAddresses(3)
	for i, address := range addresses {
		members = append(members, oarlock.Member{ID: oarlock.ServerID(i + 1), Address: address})
	}
	return members, err
}

func startRootNodes(calls nodeCalls, log, dir string, o startOptions) (System, error) {
	if o.SlowSync > 0 {
		return startSlowNodes(dir, o)
	}
	members, err := threeMembers()
	if err != nil {
		return nil, err
	}
	network := &delayedNetwork{delay: o.Delay}
	s := &nodeSystem{calls: calls, network: network}
	for _, m := range members {
		options := oarlock.Options{
			Cluster: dir, ID: m.ID, Dir: filepath.Join(dir, strconv.Itoa(int(m.ID))), Address: m.Address, Machine: calls.machine(o),
			Logger: slog.New(slog.DiscardHandler), Settings: map[string]string{"log.kind": log},
		}
		if o.Delay > 0 {
			options.Dial = network.dial
		}
		n, err := oarlock.Create(options, members...)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("server %d: %w", m.ID, err), s.Close())
		}
		s.nodes = append(s.nodes, n)
	}
	if err = s.findLeader(); err == nil {
		err = s.Propose([]byte("first"))
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// awaitLeader returns the node that leads, once the group is finalized.
func awaitLeader[N interface{ Server() *server.Server }](nodes []N) (leader N, err error) {
	for end := time.Now().Add(startTimeout); time.Now().Before(end); time.Sleep(time.Millisecond) {
		at := slices.IndexFunc(nodes, func(n N) bool {
			st, _ := n.Server().GroupStatus(raft.DefaultGroup)
			return st.Role == raft.RoleLeader && st.Upgrade.Finalized
		})
		if at >= 0 {
			return nodes[at], nil
		}
	}
	return leader, fmt.Errorf("no leader after %s", startTimeout)
}

func (s *nodeSystem) findLeader() error {
	leader, err := awaitLeader(s.nodes)
	if err == nil {
		s.leader.Store(leader)
	}
	return err
}

// Propose proposes a command, and retries after a leader change. Only Server.Propose needs this retry: Node.Propose
// retries internally.
func (s *nodeSystem) Propose(command []byte) error {
	for {
		err := s.calls.propose(s.leader.Load(), command)
		if !isLeaderChange(err) {
			return err
		}
		s.retries.Add(1)
		if err := s.findLeader(); err != nil {
			return err
		}
	}
}

func (s *nodeSystem) Query() error {
	_, err := s.leader.Load().Query(context.Background(), nil)
	return err
}

func (s *nodeSystem) Retries() uint64 { return s.retries.Load() }

func (s *nodeSystem) Close() error {
	var errs []error
	for _, n := range s.nodes {
		errs = append(errs, n.Err(), n.Close())
	}
	return errors.Join(append(errs, s.network.Close())...)
}

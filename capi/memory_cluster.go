//go:build cgo

package main

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// memoryCluster is an in-memory cluster that uses the settings of a configuration.
type memoryCluster struct {
	*servertest.Cluster
	closeTimeout time.Duration // the time limit for closing one server

	mu      sync.Mutex
	members []*memoryMember // grows when a server is added
}

// memoryMember holds what the cluster needs to start and stop one server.
type memoryMember struct {
	cluster *memoryCluster
	id      raft.ServerID

	// The method open sets these two fields, and the cluster reads them while it starts the server.
	machine statemachine.StateMachine
	options func(*server.Options)

	mu      sync.Mutex
	crash   bool // the next stop simulates a power failure
	binding *serverBinding
}

// memoryMembersMax is the maximum number of servers in a cluster.
const memoryMembersMax = 16

// newMemoryCluster creates a cluster with the settings of a configuration. Of the configured members, it uses only the
// priorities.
func newMemoryCluster(c *config.Config, servers int) (*memoryCluster, error) {
	priorities := make(map[raft.ServerID]uint8)
	for _, m := range c.Members {
		priorities[m.ID] = m.Priority
	}
	c.TLS, c.Members = config.TLS{}, nil
	c.Cluster = raft.ClusterID{1}
	m := &memoryCluster{closeTimeout: c.Timing.CloseTimeout}
	for k := range memoryMembersMax {
		id, number := raft.ServerID(k+1), strconv.Itoa(k+1)
		c.Members = append(c.Members, config.Member{
			ID: id, Address: "127.0.0.1:" + number, Data: filepath.Join("/", number), Founder: k < servers, Priority: priorities[id],
		})
		if k < servers {
			m.members = append(m.members, &memoryMember{cluster: m, id: id})
		}
	}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	var err error
	m.Cluster, err = servertest.New(servertest.Options{
		Servers: servers,
		Machine: func(id raft.ServerID) statemachine.StateMachine { return m.allMembers()[id-1].machine },
		Configure: func(id raft.ServerID, o *server.Options) {
			seed := o.Seed
			*o = c.ServerOptions(c.Members[id-1], nil)
			o.Seed = seed
			m.allMembers()[id-1].options(o)
		},
	})
	return m, err
}

// member returns the member with the given id.
func (m *memoryCluster) member(id raft.ServerID) (*memoryMember, error) {
	all := m.allMembers()
	if id < 1 || int(id) > len(all) {
		return nil, unknownServerError{fmt.Errorf("the cluster has no server %d; valid ids are 1 to %d", id, len(all))}
	}
	return all[id-1], nil
}

// allMembers returns the members that exist now.
func (m *memoryCluster) allMembers() []*memoryMember {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.members[:len(m.members):len(m.members)]
}

// addMember creates a member with an empty disk.
func (m *memoryCluster) addMember() (raft.Member, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.members) == memoryMembersMax {
		return raft.Member{}, fmt.Errorf("%w: the cluster already has %d servers, the maximum", errWrongState, memoryMembersMax)
	}
	added, err := m.Cluster.Add()
	if err == nil {
		m.members = append(m.members, &memoryMember{cluster: m, id: added.ID})
	}
	return added, err
}

// configureClient makes a client connect through the cluster's in-memory network.
func (m *memoryCluster) configureClient(o *client.Options) {
	o.Servers, o.Dial = m.Addresses(), m.Network().DialAddress
	o.Group = cmp.Or(o.Group, raft.DefaultGroup) // The cluster has only this group, so no call needs to check for others.
}

// open starts the member's server. The C code never starts two servers of a cluster at once.
func (m *memoryMember) open(launchOptions launch.Options) (*node.Node, error) {
	host := launchOptions.Node
	closeMachine := func() error { return nil }
	if host.OpenMachine != nil {
		machine, err := host.OpenMachine("", host.Logger)
		if err != nil {
			return nil, err
		}
		host.Machine, closeMachine = machine, machine.Close
	}
	stop := func() error {
		err := m.stop()
		if errors.Is(err, server.ErrStuck) {
			return err
		}
		return errors.Join(err, closeMachine())
	}
	m.machine, m.options = host.Machine, func(o *server.Options) {
		o.Logger, o.TraceLogger = host.Logger.With(config.ComponentKey, "server"), host.Logger.With(config.ComponentKey, "raft")
		host.Tune(o)
	}
	if err := m.cluster.Start(m.id); err != nil {
		return nil, errors.Join(err, closeMachine())
	}
	m.mu.Lock()
	m.crash = false
	m.mu.Unlock()
	s := m.cluster.Server(m.id)
	host.Started(s)
	var others client.Options
	m.cluster.configureClient(&others)
	n, err := node.Adopt(s, stop, others)
	if err != nil {
		return nil, errors.Join(err, stop())
	}
	return n, nil
}

// stop stops the server. After a timeout, it may be called again.
func (m *memoryMember) stop() error {
	m.mu.Lock()
	crash := m.crash
	m.mu.Unlock()
	stop := m.cluster.Stop
	if crash {
		stop = m.cluster.Crash
	}
	if err := stop(m.id); !errors.Is(err, servertest.ErrDown) {
		return err
	}
	return nil
}

// crashAtNextStop makes the next stop simulate a power failure.
func (m *memoryMember) crashAtNextStop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.crash = true
}

package rivals

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/statemachine"
)

// dragonboatRaft is a cluster of github.com/lni/dragonboat with its default log. Each call goes to a random group.
// Its other log, Tan, was measured and is no faster.
type dragonboatRaft struct {
	ids     []uint64               // of the members in this process
	hosts   []*dragonboat.NodeHost // in the order of ids
	groups  []*dragonboatGroup
	retries atomic.Uint64
}

type dragonboatGroup struct {
	id       uint64
	machines [MemberCount]dragonboatMachine // in the order of hosts
	leader   atomic.Int64                   // index of the leader in hosts
	session  *client.Session
}

const requestTimeout = 30 * time.Second

var silenceDragonboat = sync.OnceFunc(func() {
	logger.SetLoggerFactory(func(string) logger.ILogger { return dragonboatLogger{} })
})

// StartDragonboat starts the members of dragonboat with these ids. Each member has a replica of every group.
func StartDragonboat(dir string, addresses []string, ids []uint64, groups int) (Cluster, error) {
	silenceDragonboat()
	founders := map[uint64]dragonboat.Target{}
	for i, address := range addresses {
		founders[uint64(i+1)] = address
	}
	c := &dragonboatRaft{ids: ids}
	for i := range groups {
		c.groups = append(c.groups, &dragonboatGroup{id: uint64(i + 1)})
	}
	for i, id := range ids {
		if err := c.start(i, dragonboatHost(MemberDir(dir, id), founders[id], groups), founders); err != nil {
			return nil, errors.Join(fmt.Errorf("member %d: %w", id, err), c.Close())
		}
	}
	for _, g := range c.groups {
		g.session = c.hosts[0].GetNoOPSession(g.id)
	}
	return c, nil
}

// dragonboatHost returns the settings of a member. The round trip time is the unit of elections and heartbeats. With one
// group, it equals etcd's tick.
//
// By default, many groups are spread over 16 workers and 16 logs, each with its own syncs. On a few cores and one disk,
// larger batches are faster, so all groups share one of each. They also send fewer heartbeats than one group does.
func dragonboatHost(dir, address string, groups int) config.NodeHostConfig {
	host := config.NodeHostConfig{NodeHostDir: dir, RaftAddress: address, RTTMillisecond: 100}
	if groups > 1 {
		host.RTTMillisecond = 300
		host.Expert = config.GetDefaultExpertConfig()
		host.Expert.Engine.ExecShards = 1
		host.Expert.Engine.CommitShards = 1
		host.Expert.Engine.ApplyShards = 1
		host.Expert.LogDB.Shards = 1
	}
	return host
}

// start adds host i. The settings follow https://github.com/lni/dragonboat-example/blob/master/helloworld/main.go,
// but snapshots are as frequent as etcd's.
func (c *dragonboatRaft) start(i int, settings config.NodeHostConfig, founders map[uint64]dragonboat.Target) error {
	host, err := dragonboat.NewNodeHost(settings)
	if err != nil {
		return err
	}
	c.hosts = append(c.hosts, host)
	for _, g := range c.groups {
		create := func(_, _ uint64) statemachine.IStateMachine { return &g.machines[i] }
		err := host.StartReplica(founders, false, create, config.Config{
			ReplicaID: c.ids[i], ShardID: g.id, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true,
			SnapshotEntries: etcdSnapshotEntries, CompactionOverhead: etcdCatchUpEntries,
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *dragonboatRaft) AwaitLeader() error {
	for _, g := range c.groups {
		if err := c.awaitLeaderOf(g); err != nil {
			return err
		}
	}
	return nil
}

func (c *dragonboatRaft) awaitLeaderOf(g *dragonboatGroup) error {
	return waitUntil(fmt.Sprint("electing a leader of group ", g.id), func() error {
		leader, _, known, err := c.hosts[0].GetLeaderID(g.id)
		if err != nil || !known {
			return errors.Join(errNotLeader, err)
		}
		host := slices.Index(c.ids, leader)
		if host < 0 {
			return errors.Join(errNotLeader, c.hosts[0].RequestLeaderTransfer(g.id, c.ids[0]))
		}
		g.leader.Store(int64(host))
		return nil
	})
}

func (c *dragonboatRaft) randomGroup() *dragonboatGroup { return c.groups[rand.IntN(len(c.groups))] }

// request waits for a result, and retries a request that was certainly not executed.
func (c *dragonboatRaft) request(g *dragonboatGroup, do func(*dragonboat.NodeHost) (*dragonboat.RequestState, error)) error {
	for {
		r, err := do(c.hosts[g.leader.Load()])
		if err == nil {
			result := <-r.ResultC()
			switch {
			case result.Completed():
				r.Release()
				return nil
			case !result.Dropped():
				return fmt.Errorf("a request was not completed: timeout=%t, rejected=%t, terminated=%t",
					result.Timeout(), result.Rejected(), result.Terminated())
			}
		} else if !errors.Is(err, dragonboat.ErrSystemBusy) && !errors.Is(err, dragonboat.ErrShardNotReady) {
			return err
		}
		c.retries.Add(1)
		if err := c.awaitLeaderOf(g); err != nil {
			return err
		}
	}
}

func (c *dragonboatRaft) Propose(command []byte) error {
	g := c.randomGroup()
	return c.request(g, func(h *dragonboat.NodeHost) (*dragonboat.RequestState, error) {
		return h.Propose(g.session, command, requestTimeout)
	})
}

// Query works like SyncRead, but leaves the deadline to the library's own clock, which is faster:
// https://pkg.go.dev/github.com/lni/dragonboat/v4#NodeHost.ReadIndex
func (c *dragonboatRaft) Query(ctx context.Context) error {
	g := c.randomGroup()
	err := c.request(g, func(h *dragonboat.NodeHost) (*dragonboat.RequestState, error) {
		deadline, _ := ctx.Deadline()
		return h.ReadIndex(g.id, time.Until(deadline))
	})
	if err != nil {
		return err
	}
	return g.machines[g.leader.Load()].Read()
}

func (c *dragonboatRaft) Retries() uint64 { return c.retries.Load() }

func (c *dragonboatRaft) Close() error {
	for _, h := range c.hosts {
		h.Close()
	}
	return nil
}

// dragonboatMachine adapts Tally to statemachine.IStateMachine.
type dragonboatMachine struct{ Tally }

func (m *dragonboatMachine) Update(e statemachine.Entry) (statemachine.Result, error) {
	m.Apply(e.Cmd)
	return statemachine.Result{}, nil
}

func (m *dragonboatMachine) Lookup(any) (any, error) { return nil, m.Read() }

func (m *dragonboatMachine) SaveSnapshot(w io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	_, err := m.Image().WriteTo(w)
	return err
}

func (m *dragonboatMachine) RecoverFromSnapshot(r io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	return m.Restore(r)
}

func (*dragonboatMachine) Close() error { return nil }

// dragonboatLogger discards dragonboat's log messages. Panicf still panics, as dragonboat expects.
type dragonboatLogger struct{}

func (dragonboatLogger) SetLevel(logger.LogLevel)  {}
func (dragonboatLogger) Debugf(string, ...any)     {}
func (dragonboatLogger) Infof(string, ...any)      {}
func (dragonboatLogger) Warningf(string, ...any)   {}
func (dragonboatLogger) Errorf(string, ...any)     {}
func (dragonboatLogger) Panicf(f string, a ...any) { panic(fmt.Sprintf(f, a...)) }

package rivals

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/statemachine"
)

// dragonboatRaft is a cluster of github.com/lni/dragonboat with its default log.
type dragonboatRaft struct {
	dir       string
	addresses []string
	hosts     []*dragonboat.NodeHost
	machines  []*dragonboatMachine
	leader    atomic.Int64 // index of the leader in hosts
	session   *client.Session
	retries   atomic.Uint64
}

const (
	dragonboatShard = 1
	requestTimeout  = 30 * time.Second
)

var silenceDragonboat = sync.OnceFunc(func() {
	logger.SetLoggerFactory(func(string) logger.ILogger { return dragonboatLogger{} })
})

// StartDragonboat starts three members of dragonboat below dir.
func StartDragonboat(dir string) (Cluster, error) {
	silenceDragonboat()
	c := &dragonboatRaft{dir: dir}
	var err error
	if c.addresses, err = FreeAddresses(memberCount); err != nil {
		return nil, err
	}
	founders := map[uint64]dragonboat.Target{}
	for i := range memberCount {
		founders[uint64(i+1)] = c.addresses[i]
	}
	for i := range memberCount {
		if err := c.start(i, founders); err != nil {
			return nil, errors.Join(fmt.Errorf("member %d: %w", i+1, err), c.Close())
		}
	}
	c.session = c.hosts[0].GetNoOPSession(dragonboatShard)
	if err := c.AwaitLeader(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, c.Propose([]byte("first"))
}

// start starts member i. The settings follow https://github.com/lni/dragonboat-example/blob/master/helloworld/main.go,
// except for two that depend on the deployment. The round trip time, which is the unit of elections and heartbeats,
// equals etcd's tick. Snapshots are as frequent as etcd's.
func (c *dragonboatRaft) start(i int, founders map[uint64]dragonboat.Target) error {
	host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir: memberDir(c.dir, i), RaftAddress: c.addresses[i], RTTMillisecond: 100,
	})
	if err != nil {
		return err
	}
	machine := &dragonboatMachine{}
	c.hosts, c.machines = append(c.hosts, host), append(c.machines, machine)
	create := func(_, _ uint64) statemachine.IStateMachine { return machine }
	return host.StartReplica(founders, false, create, config.Config{
		ReplicaID: uint64(i + 1), ShardID: dragonboatShard, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true,
		SnapshotEntries: etcdSnapshotEntries, CompactionOverhead: etcdCatchUpEntries,
	})
}

func (c *dragonboatRaft) AwaitLeader() error { return waitUntil("electing a leader", c.findLeader) }

func (c *dragonboatRaft) findLeader() error {
	for _, h := range c.hosts {
		id, _, known, err := h.GetLeaderID(dragonboatShard)
		if err == nil && known && id > 0 {
			c.leader.Store(int64(id - 1))
			return nil
		}
	}
	return errors.New("no member is leader")
}

// request waits for a result, and retries a request that was certainly not executed.
func (c *dragonboatRaft) request(do func(*dragonboat.NodeHost) (*dragonboat.RequestState, error)) error {
	for {
		r, err := do(c.hosts[c.leader.Load()])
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
		if err := c.AwaitLeader(); err != nil {
			return err
		}
	}
}

func (c *dragonboatRaft) Propose(command []byte) error {
	return c.request(func(h *dragonboat.NodeHost) (*dragonboat.RequestState, error) {
		return h.Propose(c.session, command, requestTimeout)
	})
}

// Query works like SyncRead, but avoids creating a context for each read:
// https://pkg.go.dev/github.com/lni/dragonboat/v4#NodeHost.ReadIndex
func (c *dragonboatRaft) Query() error {
	err := c.request(func(h *dragonboat.NodeHost) (*dragonboat.RequestState, error) {
		return h.ReadIndex(dragonboatShard, requestTimeout)
	})
	if err != nil {
		return err
	}
	return c.machines[c.leader.Load()].Read()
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

package rivals

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
)

// etcdRaft is a member of go.etcd.io/raft. Like https://github.com/etcd-io/etcd/tree/main/contrib/raftexample, it uses
// the etcd server's write-ahead log and snapshot files. As in the etcd server, the leader and the followers
// write to disk concurrently, and a separate goroutine applies entries.
type etcdRaft struct {
	member    *etcdMember
	request   atomic.Uint64 // id of the latest read request
	retries   atomic.Uint64
	proposals *etcdProposals
	readMu    sync.Mutex
	round     *etcdReadRound // round that new reads wait for
	wake      chan struct{}
	closed    chan struct{}
	running   sync.WaitGroup
}

// etcdReadRound is one read index request, which many reads share.
type etcdReadRound struct {
	done chan struct{}
	err  error
}

// StartEtcd starts one member of etcd's raft. It returns once it is connected to the others.
func StartEtcd(dir string, addresses []string, id uint64) (Cluster, error) {
	c := &etcdRaft{round: newEtcdReadRound(), proposals: newEtcdProposals()}
	c.wake, c.closed = make(chan struct{}, 1), make(chan struct{})
	if err := c.openMember(MemberDir(dir, id), id); err != nil {
		return nil, fmt.Errorf("member %d: %w", id, err)
	}
	m := c.member
	if err := m.connect(addresses); err != nil {
		return nil, errors.Join(fmt.Errorf("connect member %d: %w", id, err), c.Close())
	}
	m.running.Go(m.apply)
	m.running.Go(m.run)
	c.running.Go(c.confirmReads)
	return c, nil
}

func newEtcdReadRound() *etcdReadRound { return &etcdReadRound{done: make(chan struct{})} }

func (c *etcdRaft) AwaitLeader() error {
	m := c.member
	return waitUntil("electing a leader", func() error {
		if m.leading.Load() {
			return nil
		}
		m.inbox.call(func(r *raft.RawNode) { r.TransferLeader(m.id) }) // A follower forwards this to the leader.
		return errNotLeader
	})
}

func (c *etcdRaft) Propose(command []byte) error {
	for {
		if c.proposals.propose(command, c.member) {
			return nil
		}
		c.retries.Add(1)
		if err := c.AwaitLeader(); err != nil {
			return err
		}
	}
}

// Query waits for the next read index, like a read in the etcd server.
func (c *etcdRaft) Query(ctx context.Context) error {
	c.readMu.Lock()
	round := c.round
	c.readMu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
	select {
	case <-round.done:
	case <-ctx.Done():
		return ctx.Err()
	}
	if round.err != nil {
		return round.err
	}
	return c.member.machine.Read()
}

// confirmReads repeatedly requests one read index for all reads that have arrived since the previous request.
func (c *etcdRaft) confirmReads() {
	for {
		select {
		case <-c.wake:
		case <-c.closed:
			return
		}
		next := newEtcdReadRound()
		c.readMu.Lock()
		round := c.round
		c.round = next
		c.readMu.Unlock()
		round.err = c.confirm()
		close(round.done)
	}
}

func (c *etcdRaft) confirm() error {
	m := c.member
	retry := time.NewTicker(500 * time.Millisecond) // A leader change can drop the request.
	defer retry.Stop()
	for {
		id := c.request.Add(1)
		m.inbox.call(func(r *raft.RawNode) { r.ReadIndex(binary.BigEndian.AppendUint64(nil, id)) })
		for waiting := true; waiting; {
			select {
			case state := <-m.reads:
				if binary.BigEndian.Uint64(state.RequestCtx) == id {
					return m.awaitApplied(state.Index, c.closed)
				}
			case <-retry.C:
				c.retries.Add(1)
				waiting = false
			case <-c.closed:
				return errors.New("closed")
			}
		}
	}
}

func (c *etcdRaft) Retries() uint64 { return c.retries.Load() }

func (c *etcdRaft) Close() error {
	close(c.closed)
	c.running.Wait()
	return c.member.close()
}

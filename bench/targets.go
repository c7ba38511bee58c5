package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/costs"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// open starts or connects to the system of a worker. It has no timeout and does not clean up after an error, because the
// parent ends a worker that hangs or fails.
func (j job) open() (target, error) {
	switch j.Kind {
	case "baseline":
		return j.openBaseline()
	case "etcd-raft", "hashicorp", "dragonboat":
		return j.callLibrary(j.openLibrary())
	case "node":
		return j.openNodes(func() oarlock.StateMachine { return &tallyMachine{} })
	case "groups":
		return j.openGroups()
	case "model":
		return j.openNodes(func() oarlock.StateMachine { return tallyModel.New() })
	case "server":
		return j.openNodes(func() oarlock.StateMachine { return &sumMachine{} })
	case "pebblestate":
		return j.openPebbleNodes()
	case "store", "shards":
		return j.callStore(j.connectOarlock)
	case "fleet-writes":
		return j.renameDevices()
	case "fleet":
		return j.callStore(j.connectFleet)
	case "orders":
		return j.openOrders()
	case "hashicorp-orders":
		return j.openHashicorpOrders()
	case "watches":
		if openWatches != nil {
			return openWatches(j)
		}
	case "etcd":
		if j.Watched != "" {
			return j.openEtcdWatches()
		}
		return j.callStore(j.connectEtcd)
	}
	return target{}, fmt.Errorf("unknown kind of worker %q", j.Kind)
}

// readerTimeout outlasts any row.
const readerTimeout = 24 * time.Hour

// readWithDeadline turns the clients into readers, each with its own context that has a deadline. A new context for each
// read would cost about as much as the read itself, and hide the differences between the systems.
func (t *target) readWithDeadline(clients int, read func(ctx context.Context, client int) error) {
	contexts, cancels := make([]context.Context, clients), make([]context.CancelFunc, clients)
	for i := range contexts {
		contexts[i], cancels[i] = context.WithTimeout(context.Background(), readerTimeout)
	}
	t.call = func(client int, _ []byte) error { return read(contexts[client], client) }
	closeSystem := t.close
	t.close = func() error {
		for _, cancel := range cancels {
			cancel()
		}
		return closeSystem()
	}
}

// failed drops the result of a call.
func failed[T any](_ T, err error) error { return err }

// ownNodes are the nodes that run in a worker's process.
type ownNodes []*oarlock.Node

func (all ownNodes) close() (err error) {
	for _, n := range all {
		err = errors.Join(err, n.Err(), n.Close())
	}
	return err
}

func (all ownNodes) costs() (sum work) {
	for _, n := range all {
		sum.add(1, workOf(costs.Of(n.Server())))
	}
	return sum
}

// startNodes opens nodes as the README does. The target has no calls yet.
func (j job) startNodes(machine func() oarlock.StateMachine) (all ownNodes, t target, err error) {
	all = make(ownNodes, len(j.IDs))
	for i, id := range j.IDs {
		if all[i], err = oarlock.Open(j.Path, id, machine()); err != nil {
			return nil, t, err
		}
	}
	leader := j.IDs[0]
	if j.AtFollower {
		leader++
	}
	t.prepare = func() error { return awaitLeader(all[0], leader) }
	t.retries = func() uint64 { return all[0].Status().Term } // A node retries by itself, so elections are counted instead.
	t.close, t.costs = all.close, all.costs
	return all, t, nil
}

// openNodes calls the first of the nodes.
func (j job) openNodes(machine func() oarlock.StateMachine) (target, error) {
	all, t, err := j.startNodes(machine)
	if err != nil {
		return t, err
	}
	n, ctx := all[0], context.Background()
	var read func(context.Context, int) error
	switch j.Kind {
	case "node":
		t.call = func(_ int, c []byte) error { return failed(n.Propose(ctx, c)) }
		read = func(ctx context.Context, _ int) error { return failed(n.Query(ctx, nil)) }
	case "model":
		t.call = func(_ int, c []byte) error { return failed(tallyModel.Propose(ctx, n, tallyCommand{1, c})) }
		read = func(ctx context.Context, _ int) error { return readModel(ctx, n) }
	default:
		t.call = func(_ int, c []byte) error { return failed(n.Server().Propose(ctx, raft.DefaultGroup, c)) }
		read = func(ctx context.Context, _ int) error { return failed(n.Server().Query(ctx, raft.DefaultGroup, nil)) }
	}
	if j.Async {
		t.submit = j.submitTo(n.Server())
	}
	if j.Reads { // The readers expect one write.
		err = cmp.Or(t.prepare(), t.call(0, make([]byte, 8)))
		t.readWithDeadline(j.Clients, read)
	}
	return t, err
}

func (j job) submitTo(s *server.Server) func([]byte, completion) {
	if j.Reads {
		return func(_ []byte, done completion) { s.SubmitQuery(raft.DefaultGroup, nil, done) }
	}
	return func(c []byte, done completion) {
		s.Submit(server.Proposal{Group: raft.DefaultGroup, Kind: raft.KindCommand, Command: c}, done)
	}
}

func readModel(ctx context.Context, n *oarlock.Node) error {
	var count uint64
	err := tallyModel.Read(ctx, n, func(s *tallyState) { count = s.Count })
	if err == nil && count != 1 {
		return fmt.Errorf("a read has seen %d writes instead of 1", count)
	}
	return err
}

// awaitLeader moves leadership to a server. It also waits until the group is finalized, which allows more calls in flight.
func awaitLeader(n *oarlock.Node, leader oarlock.ServerID) error {
	for ; n.Err() == nil; time.Sleep(10 * time.Millisecond) {
		switch s := n.Status(); {
		case !s.Finalized || s.Leader == 0:
		case s.Leader == leader:
			return nil
		default:
			if err := n.TransferLeadership(context.Background(), leader); err != nil {
				fmt.Fprintln(os.Stderr, "retrying the transfer of leadership:", err)
			}
		}
	}
	return n.Err()
}

// tallyMachine is the state machine of the other libraries.
type tallyMachine struct{ rivals.Tally }

func (m *tallyMachine) Apply(e oarlock.Entry) []byte {
	m.Tally.Apply(e.Command)
	return nil
}

func (m *tallyMachine) ApplyBatch(entries []oarlock.Entry, _ [][]byte) {
	for i := range entries {
		m.Tally.Apply(entries[i].Command)
	}
}

func (m *tallyMachine) ConcurrentQuery()                    {}
func (m *tallyMachine) Query([]byte) ([]byte, error)        { return nil, m.Read() }
func (m *tallyMachine) Snapshot() (oarlock.Snapshot, error) { return oarlock.Encoded(m.Image()), nil }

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

// sumMachine is the counter of the worker in C.
type sumMachine struct{ sum uint64 }

func (m *sumMachine) Apply(e oarlock.Entry) []byte {
	m.sum += binary.LittleEndian.Uint64(e.Command)
	return m.bytes()
}

func (m *sumMachine) ApplyBatch(entries []oarlock.Entry, results [][]byte) {
	for i := range entries {
		results[i] = m.Apply(entries[i])
	}
}

func (m *sumMachine) bytes() []byte                       { return binary.LittleEndian.AppendUint64(nil, m.sum) }
func (m *sumMachine) Query([]byte) ([]byte, error)        { return m.bytes(), nil }
func (m *sumMachine) Snapshot() (oarlock.Snapshot, error) { return oarlock.Encoded(m.bytes()), nil }
func (m *sumMachine) Restore(r io.Reader) error           { return binary.Read(r, binary.LittleEndian, &m.sum) }

// store is a connection to a key-value store. A get is linearizable.
type store struct {
	put   func(ctx context.Context, key string, value []byte) error
	get   func(ctx context.Context, key string) ([]byte, error)
	close func() error
	// findLeader runs before each turn. It is nil if the client follows the leader by itself.
	findLeader func() error
	watch      watcher // only of etcd
}

func storeKey(n int) string { return fmt.Sprintf("%08d", n) }

// callStore writes every key once, and returns a target that calls random keys.
func (j job) callStore(connect func() (store, error)) (t target, err error) {
	stores, keys := make([]store, j.Connections), make([]string, j.Keys)
	for i := range stores {
		if stores[i], err = connect(); err != nil {
			return t, err
		}
	}
	t.close = func() error { return inParallel(len(stores), func(i int) error { return stores[i].close() }) }
	if stores[0].findLeader != nil {
		t.prepare = func() error { return inParallel(len(stores), func(i int) error { return stores[i].findLeader() }) }
	}
	t.call = func(client int, value []byte) error {
		return stores[client%len(stores)].put(context.Background(), keys[rand.IntN(len(keys))], value)
	}
	t.write = func(ctx context.Context, client int) error {
		return stores[client%len(stores)].put(ctx, keys[rand.IntN(len(keys))], make([]byte, j.Bytes))
	}
	t.read = func(ctx context.Context, client int) error {
		key := keys[rand.IntN(len(keys))]
		got, err := stores[client%len(stores)].get(ctx, key)
		if err == nil && len(got) != j.Bytes {
			err = fmt.Errorf("key %s has %d bytes instead of %d", key, len(got), j.Bytes)
		}
		return err
	}
	if j.Reads {
		t.readWithDeadline(j.Clients, t.read)
	}
	const writers = 256
	return t, inParallel(writers, func(i int) (err error) {
		for ; i < len(keys) && err == nil; i += writers {
			keys[i] = storeKey(i)
			err = stores[i%len(stores)].put(context.Background(), keys[i], make([]byte, j.Bytes))
		}
		return err
	})
}

func loadClient(path string) (*client.Client, error) {
	conf, err := config.Load(path)
	if err != nil {
		return nil, err
	}
	return newClient(conf)
}

func (j job) connectOarlock() (store, error) {
	c, err := loadClient(j.Path)
	if err != nil {
		return store{}, err
	}
	ctx, route := context.Background(), func(string) *client.Client { return c }
	if j.Kind == "shards" {
		set, err := c.Shards(ctx, shardSet)
		if err != nil {
			return store{}, err
		}
		route = set.For
	}
	put := func(ctx context.Context, key string, value []byte) error {
		return failed(route(key).Propose(ctx, kv.Put([]byte(key), value)))
	}
	get := func(ctx context.Context, key string) ([]byte, error) {
		answer, queryErr := route(key).Query(ctx, kv.Get([]byte(key)))
		value, _, err := kv.DecodeGet(answer)
		return value, cmp.Or(queryErr, err)
	}
	return store{put: put, get: get, close: c.Close}, nil
}

// connectEtcd connects only to the leader, as etcd's own benchmarks do. At a steady rate, servers fail, so it connects to all.
func (j job) connectEtcd() (store, error) {
	endpoints := j.Endpoints[:1]
	if j.Rate > 0 {
		endpoints = j.Endpoints
	}
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: answerTimeout, Logger: zap.NewNop()})
	if err != nil {
		return store{}, err
	}
	ctx, term := context.Background(), uint64(0)
	findLeader := func() error {
		if answer, err := c.Get(ctx, "term"); err != nil || answer.Header.RaftTerm == term {
			return err
		}
		for i := 0; ; i++ {
			endpoint := j.Endpoints[i%len(j.Endpoints)]
			s, err := c.Status(ctx, endpoint)
			if err == nil && s.Leader == s.Header.MemberId {
				term = s.Header.RaftTerm
				c.SetEndpoints(endpoint)
				return nil
			}
			fmt.Fprintln(os.Stderr, "not the leader:", endpoint, err)
			time.Sleep(10 * time.Millisecond)
		}
	}
	put := func(ctx context.Context, key string, value []byte) error {
		return failed(c.Put(ctx, key, string(value)))
	}
	get := func(ctx context.Context, key string) ([]byte, error) {
		answer, err := c.Get(ctx, key)
		if err != nil || len(answer.Kvs) == 0 {
			return nil, err
		}
		return answer.Kvs[0].Value, nil
	}
	return store{put, get, c.Close, findLeader, watchEtcd(c)}, nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	watcherCount   = 200
	keysOfAPrefix  = 5
	watchedWriters = 16
)

var watchesTable = table{
	name: "watches", unit: "writes a second", showsCPU: true,
	pace: pace{lead: 60 * time.Millisecond, turn: 200 * time.Millisecond, time: 5 * time.Second},
	rows: []row{
		newRow("all", "200 watchers of all rows", load{Clients: watchedWriters, Bytes: 128, Watched: "all"}),
		newRow("prefix", "200 watchers of a prefix each", load{Clients: watchedWriters, Bytes: 128, Watched: "prefix"}),
	},
	systems: []system{
		{name: "oarlock", title: "oarlock", start: embedded("watches", processEach)},
		{name: "etcd", title: "etcd", start: etcdServers},
	},
	ratios: []ratio{{title: "CPU time ÷ etcd", of: "oarlock", to: []string{"etcd"}, kind: ofCPUTime}},
}

// openWatches is nil in a release without watches.
var openWatches func(job) (target, error)

// A watcher passes the number of changes in each answer to count, until ctx is done. Its first call says that it is ready.
type watcher func(ctx context.Context, prefix string, count func(changes int)) error

// callWatched writes random keys. Before each turn and at the end, every watcher must have got exactly its changes.
func (j job) callWatched(t *target, put func(ctx context.Context, key string, value []byte) error, watch watcher) error {
	ctx, stop := context.WithCancelCause(context.Background())
	var ready, missing atomic.Int64
	prefixOf, watchersOfAKey := func(n int) string { return fmt.Sprintf("%03d/", n) }, int64(1)
	if j.Watched == "all" {
		watchersOfAKey = watcherCount
	}
	for n := range watcherCount {
		prefix, answers := prefixOf(n), 0
		if j.Watched == "all" {
			prefix = ""
		}
		go func() {
			stop(watch(ctx, prefix, func(changes int) {
				missing.Add(-int64(changes))
				answers++
				if answers == 1 {
					ready.Add(1)
				}
			}))
		}()
	}
	caughtUp := func() error {
		for ctx.Err() == nil && (ready.Load() < watcherCount || missing.Load() != 0) {
			time.Sleep(time.Millisecond)
		}
		return context.Cause(ctx)
	}
	t.call = func(_ int, value []byte) error {
		missing.Add(watchersOfAKey)
		return put(ctx, fmt.Sprint(prefixOf(rand.IntN(watcherCount)), rand.IntN(keysOfAPrefix)), value)
	}
	prepare, closeSystem := t.prepare, t.close
	t.prepare = func() error { return errors.Join(caughtUp(), prepare()) }
	t.close = func() error {
		err := caughtUp()
		stop(nil)
		return errors.Join(err, closeSystem())
	}
	return t.prepare()
}

func watchEtcd(c *clientv3.Client) watcher {
	return func(ctx context.Context, prefix string, count func(int)) error {
		for answer := range c.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify()) {
			if err := answer.Err(); err != nil {
				return err
			}
			count(len(answer.Events))
		}
		return errors.New("the watch has ended")
	}
}

func (j job) openEtcdWatches() (target, error) {
	s, err := j.connectEtcd()
	if err != nil {
		return target{}, err
	}
	t := target{prepare: s.findLeader, close: s.close}
	if err := s.findLeader(); err != nil {
		return t, err
	}
	err = j.callWatched(&t, s.put, s.watch)
	return t, err
}

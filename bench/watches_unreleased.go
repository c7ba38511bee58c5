package main

import (
	"cmp"
	"context"
	"errors"

	"github.com/oarlock/oarlock"
)

type (
	watchedState struct{ Values oarlock.Table[string, []byte] }
	watchedPut   struct {
		Key   string
		Value []byte
	}
)

var (
	watchedModel = oarlock.NewModel(&watchedState{}, func(s *watchedState, _ oarlock.Entry, c watchedPut) (bool, error) {
		s.Values.Put(c.Key, c.Value)
		return true, nil
	})
	valuesOf = oarlock.NewWatch(watchedModel, "values", "Values", func(s *watchedState, prefix string) oarlock.Range[string, []byte] {
		return s.Values.StartsWith(prefix, 1)
	})
)

func init() { openWatches = job.openOarlockWatches }

// openOarlockWatches lets the writers and the watchers share one client, as those of etcd do.
func (j job) openOarlockWatches() (target, error) {
	all, t, err := j.startNodes(func() oarlock.StateMachine { return watchedModel.New() })
	if err != nil || j.Clients == 0 {
		return t, err
	}
	c, err := loadClient(j.Path)
	if err = cmp.Or(err, t.prepare()); err != nil {
		return t, err
	}
	t.close = func() error { return errors.Join(c.Close(), all.close()) }
	put := func(ctx context.Context, key string, value []byte) error {
		return failed(watchedModel.Propose(ctx, c, watchedPut{key, value}))
	}
	err = j.callWatched(&t, put, func(ctx context.Context, prefix string, count func(int)) error {
		hasChanges := false
		for batch, err := range valuesOf.Follow(ctx, c, prefix, oarlock.WatchOptions{}) {
			if err != nil {
				return err
			}
			if batch.Reset && hasChanges {
				return errors.New("a watcher has been reset")
			}
			hasChanges = hasChanges || len(batch.Rows) > 0
			count(len(batch.Rows))
		}
		return nil
	})
	return t, err
}

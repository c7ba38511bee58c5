package archive

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/raft"
)

// listing holds the objects of all groups in a store. A directory is read completely for any prefix, so a listing for each
// group would cost the square of their number.
type listing struct {
	store  Store
	began  time.Time
	groups map[raft.GroupID][]Object // by additional group, without its prefix; 0 has all other objects
}

func listAll(ctx context.Context, store Store) (*listing, error) {
	return listConsistently(ctx, store, kindTail, "g")
}

// listConsistently lists a store without reporting false gaps while an archiver is writing. A single listing may miss a new tail
// (a small log object) but show the next, or miss both a tail and the merged object that replaced it. So it lists three times: to
// choose the end index, to find all tails up to that index, and to find the merged objects that replaced deleted tails. The
// result has only the tails whose names begin with one of tailPrefixes.
func listConsistently(ctx context.Context, store Store, tailPrefixes ...string) (*listing, error) {
	l, ends := &listing{store, time.Now(), map[raft.GroupID][]Object{}}, map[raft.GroupID]raft.Index{}
	err := eachObject(ctx, store, tailPrefixes, true, func(group raft.GroupID, stored Object) {
		if o, ok := parseName(stored); ok {
			ends[group] = max(ends[group], o.last)
		}
	})
	add := func(group raft.GroupID, stored Object) { l.groups[group] = append(l.groups[group], stored) }
	if err == nil {
		err = eachObject(ctx, store, tailPrefixes, true, func(group raft.GroupID, stored Object) {
			if o, ok := parseName(stored); !ok || o.last <= ends[group] {
				add(group, stored)
			}
		})
	}
	if err == nil {
		err = eachObject(ctx, store, []string{""}, false, add)
	}
	return l, err
}

// eachObject lists either the tails or the other objects, and passes each to use without its group's prefix.
func eachObject(ctx context.Context, store Store, prefixes []string, tails bool, use func(raft.GroupID, Object)) error {
	for _, prefix := range prefixes {
		listed, err := store.List(ctx, prefix)
		if osfile.IgnoreMissing(err) != nil {
			return fmt.Errorf("archive: cannot list %s: %w", store, err)
		}
		for _, o := range listed {
			if tails && !strings.Contains(o.Name, kindTail) { // saves parsing most names
				continue
			}
			group, name := splitName(o.Name)
			if strings.HasPrefix(name, kindTail) == tails {
				use(group, Object{Name: name, Bytes: o.Bytes})
			}
		}
	}
	return nil
}

// additionalGroups returns the groups that have a marker or any other object, in ascending order.
func (l *listing) additionalGroups() []raft.GroupID {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(l.groups)), func(group raft.GroupID) bool { return group == 0 })
}

func (l *listing) storeOf(group raft.GroupID) Store {
	if group == 0 {
		return l.store
	}
	return groupStore{l.store, group}
}

// shardRounds divides time into rounds of upkeep, so that all shards can use the same listing.
type shardRounds struct {
	store  Store
	began  time.Time
	period time.Duration
	turn   chan struct{} // held while using the fields below; unlike with a mutex, a waiter can be cancelled

	listing *listing
	listed  int64 // the round in which listing began
}

func newShardRounds(store Store, period time.Duration) *shardRounds {
	return &shardRounds{store: store, began: time.Now(), period: period, turn: make(chan struct{}, 1)}
}

// current returns the number of the current round. The first is 1.
func (r *shardRounds) current() int64 { return 1 + int64(time.Since(r.began)/r.period) }

func (r *shardRounds) untilNext() time.Duration { return r.period - time.Since(r.began)%r.period }

// list returns a listing that began no earlier than the round in which list was called.
func (r *shardRounds) list(ctx context.Context) (*listing, error) {
	wanted := r.current()
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if round := r.current(); r.listed < wanted {
		l, err := listAll(ctx, r.store)
		if err != nil {
			return nil, err
		}
		r.listing, r.listed = l, round
	}
	return r.listing, nil
}

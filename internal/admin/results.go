package admin

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// Result is the outcome of a call for one group.
type Result[T any] struct {
	Group raft.GroupID
	Name  string // the group's name for use in messages
	Set   string // name of the group's shard set, if any; empty if the caller has chosen the group
	Value T
	Err   error
}

// Failure returns Err with the name of the group, or nil.
func (r Result[T]) Failure() error {
	if r.Err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", r.Name, r.Err)
}

// callEach makes a call for each group. Unlike stepGroups, it continues after a failure.
func callEach[T any](a *Admin, groups GroupList, call func(one *Admin) (T, error)) []Result[T] {
	results := make([]Result[T], len(groups.IDs))
	ForEachGroup(groups.IDs, func(i int, group raft.GroupID) {
		r := &results[i]
		r.Group, r.Name, r.Set = group, groups.Shards.Name(group), groups.Shards[group].Set
		r.Err = a.withGroup(group, func(one *Admin) (err error) {
			r.Value, err = call(one)
			return err
		})
	})
	return results
}

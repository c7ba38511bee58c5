package shardhost

import (
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// addressOf returns the address of a state machine's data, to detect a machine that two groups use. It returns 0 unless
// the machine is, or only wraps, a map or a pointer to a value of non-zero size.
func addressOf(m statemachine.StateMachine) uintptr {
	v := reflect.ValueOf(m)
	for v.Kind() == reflect.Struct && v.NumField() == 1 { // Unwrap a struct that only adds methods, such as that of a model with timers.
		v = v.Field(0)
	}
	if v.Kind() == reflect.Map || v.Kind() == reflect.Pointer && v.Type().Elem().Size() > 0 {
		return v.Pointer()
	}
	return 0
}

// adopt records the state machine of a shard. It refuses one that is in use: two groups would mix their commands in it.
func (h *Host) adopt(id raft.GroupID, m statemachine.StateMachine) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if address := addressOf(m); address != 0 {
		if h.inUse[address] || address == addressOf(h.options.Group.StateMachine) {
			return errors.New("returned a state machine that another group uses: create a new one in each call")
		}
		h.inUse[address] = true
	}
	h.machines[id] = m
	return nil
}

// missingKind returns an error if a set has too few replicas because this server has not registered the set's kind. A
// missing kind is not an error if enough other servers have it.
func (h *Host) missingKind(state *catalog.State, self raft.ServerID) error {
	if state == nil || state.Server(self) == nil || state.Server(self).Draining {
		return nil
	}
	for _, set := range state.Sets {
		if _, has := h.options.Kinds[set.Kind]; has {
			continue
		}
		able := 0
		for _, s := range state.Servers {
			if s.Store.Server != self && (!s.Registered || s.Accepts(set.Kind)) {
				able++
			}
		}
		// Skip the set if one of its shards already wants this server: opening that shard fails and reports the missing kind.
		if able < set.Replicas && !slices.ContainsFunc(set.Groups, func(id raft.GroupID) bool {
			r := state.Record(id)
			return r != nil && slices.Contains(r.Wanted, self)
		}) {
			return fmt.Errorf("the set %q needs this server for its %d replicas, but this program has not registered the kind %q: "+
				"start a program that has it", set.Name, set.Replicas, set.Kind)
		}
	}
	return nil
}

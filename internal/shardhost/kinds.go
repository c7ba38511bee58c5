package shardhost

import (
	"errors"
	"reflect"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// addressOf identifies the memory of a state machine. It is 0 for one that has none of its own, which groups may share.
func addressOf(m statemachine.StateMachine) uintptr {
	v := reflect.ValueOf(m)
	for v.Kind() == reflect.Struct && v.NumField() == 1 { // a wrapper that adds methods, as for a model with timers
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

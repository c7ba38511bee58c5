//go:build cgo

package main

import (
	"io"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/statemachine"
)

// machineReset wraps the application's state machine so that it can be emptied for a repair. It takes a snapshot just
// before the first change of the state, the version or the schema. Taking the snapshot in oar_server_start would block a
// program in pull mode that starts its worker threads only afterwards.
//
// No lock is needed: a server makes one change at a time, and a repair begins only after the server has closed.
type machineReset struct {
	host
	machine statemachine.StateMachine // the state machine without this wrapper
	enabled bool                      // log.repair is set
	renew   node.Renew                // restores the empty state; nil until the snapshot is taken
}

func (r *machineReset) captureEmptyState() {
	if r.enabled && r.renew == nil {
		r.renew = node.RenewFromSnapshot(r.machine)
	}
}

// restoreEmptyState returns the state machine to the state that it had before the first start.
func (r *machineReset) restoreEmptyState(executed bool) error {
	if r.renew == nil {
		return nil // The state has never changed.
	}
	_, err := r.renew(executed)
	return err
}

func (r *machineReset) apply(entries []statemachine.Entry, results [][]byte) (int, error) {
	r.captureEmptyState()
	return r.host.apply(entries, results)
}

// prepare takes a snapshot for the caller. It captures the empty state first, because a command may be applied while the
// caller's snapshot is still open.
func (r *machineReset) prepare() (statemachine.Snapshot, error) {
	r.captureEmptyState()
	return r.host.prepare()
}

func (r *machineReset) restore(snapshot io.Reader) error {
	r.captureEmptyState()
	return r.host.restore(snapshot)
}

func (r *machineReset) expire(index uint64, nanos int64) error {
	r.captureEmptyState()
	return r.host.expire(index, nanos)
}

func (r *machineReset) setVersion(active uint64) error {
	r.captureEmptyState()
	return r.host.setVersion(active)
}

func (r *machineReset) setSchema(active statemachine.Schema) error {
	r.captureEmptyState()
	return r.host.setSchema(active)
}

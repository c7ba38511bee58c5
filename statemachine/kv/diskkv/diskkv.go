// Package diskkv is the key-value store of package kv with its keys on disk, for states that are larger than memory.
// Commands, results, snapshots and the state hash are the same, so the servers of one cluster may use either store, and
// each reads the other's backups.
package diskkv

import (
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// Machine is the key-value store on disk. Close the node that uses it before you close the Machine.
type Machine struct {
	*pebblestate.Machine
}

// inMemory is an empty kv.Machine. Machine takes its constants from there, so that both state machines report the same
// values.
var inMemory = kv.New()

// Open opens the store in dir, or creates an empty one. It uses only the options that concern the database: CacheBytes,
// Share, Logger and FS.
func Open(dir string, o pebblestate.Options) (*Machine, error) {
	machine, err := pebblestate.Open(dir, pebblestate.Options{
		Apply:      func(tx *pebblestate.Tx, entry statemachine.Entry) []byte { return kv.Execute(tx, entry) },
		Query:      func(view *pebblestate.View, query []byte) ([]byte, error) { return kv.Answer(view, query) },
		CacheBytes: o.CacheBytes, Share: o.Share, Logger: o.Logger, FS: o.FS,
	})
	if err != nil {
		return nil, err
	}
	return &Machine{machine}, nil
}

// Application implements statemachine.Identified.
func (m *Machine) Application() (name, version string) { return inMemory.Application() }

// ResultBytesMax implements statemachine.BoundedResults.
func (m *Machine) ResultBytesMax() int { return inMemory.ResultBytesMax() }

// StreamingMachine implements statemachine.Streamer.
func (m *Machine) StreamingMachine() statemachine.StateMachine { return m }

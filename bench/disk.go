package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// The counters on disk, as in bindings/worker.c.
const (
	diskKeys       = 100_000
	diskKeyStride  = 7919 // a prime, so that consecutive entries are spread over all keys
	diskValueBytes = 128
)

// addOnDisk reads one counter and writes it back. The entry's index selects the key.
func addOnDisk(tx *pebblestate.Tx, e oarlock.Entry) []byte {
	var key [8]byte
	binary.NativeEndian.PutUint64(key[:], e.Index*diskKeyStride%diskKeys)
	value, found := tx.Get(key[:])
	if !found {
		value = make([]byte, diskValueBytes)
	}
	binary.NativeEndian.PutUint64(value, binary.NativeEndian.Uint64(value)+1)
	tx.Set(key[:], value)
	return value[:8]
}

// openPebbleNodes opens nodes whose counters are in pebblestate.
func (j job) openPebbleNodes() (target, error) {
	var machines []*pebblestate.Machine
	for _, id := range j.IDs {
		m, err := pebblestate.Open(filepath.Join(filepath.Dir(j.Path), fmt.Sprintf("state-%d", id)), pebblestate.Options{
			Apply: addOnDisk, Query: func(*pebblestate.View, []byte) ([]byte, error) { return nil, errors.ErrUnsupported },
		})
		if err != nil {
			return target{}, err
		}
		machines = append(machines, m)
	}
	used := 0
	t, err := j.openNodes(func() oarlock.StateMachine {
		used++
		return machines[used-1]
	})
	closeNodes := t.close
	t.close = func() error {
		return errors.Join(closeNodes(), inParallel(len(machines), func(i int) error { return machines[i].Close() }))
	}
	return t, err
}

//go:build cgo && nopebble

package main

import (
	"errors"

	"github.com/oarlock/oarlock/internal/node"
)

// open is never reached, because oar_kv_check_machine refuses the state machine before anything is written.
func (*kvProgram) open(kvStorage) (node.StoredMachine, error) { return nil, errors.ErrUnsupported }

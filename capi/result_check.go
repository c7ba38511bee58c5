//go:build cgo

package main

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/statemachine"
)

// comparedHost compares the results of a host with those of the previous run.
type comparedHost struct {
	host
	past *apply.ResultCheck
}

func (c comparedHost) apply(entries []statemachine.Entry, results [][]byte) error {
	if err := c.host.apply(entries, results); err != nil {
		return err
	}
	return c.past.Compare(entries, results)
}

//go:build cgo

package main

import (
	"math"

	"github.com/oarlock/oarlock/statemachine"
)

// abilities are the optional parts that a host's machine has.
type abilities struct {
	scheduled, hashed, concurrent, durable bool
	declared
}

// declared is what the options of a server state about its machine.
type declared struct {
	resultBytesMax       uint64 // 0: not known
	application, version string // empty: not known
}

// The optional parts, one method set each. Servers look for them by type assertion, so a machine is put together of those that its
// host has.
type (
	hashed     struct{ h host }
	concurrent struct{}
	both       struct {
		hashed
		concurrent
	}
)

// NextDue implements statemachine.Scheduled. In a host without timers nothing is ever due.
func (m machine) NextDue() (int64, bool) {
	if !m.scheduled {
		return 0, false
	}
	nanos, ok, err := m.host.nextDue()
	broken(err)
	return nanos, ok
}

// Expire implements statemachine.Scheduled.
func (m machine) Expire(index uint64, nanos int64) {
	if m.scheduled {
		broken(m.host.expire(index, nanos))
	}
}

// ResultBytesMax implements statemachine.BoundedResults.
func (m machine) ResultBytesMax() int {
	if m.resultBytesMax == 0 {
		return math.MaxInt
	}
	return int(min(m.resultBytesMax, math.MaxInt))
}

// Application implements statemachine.Identified.
func (m machine) Application() (name, version string) { return m.application, m.version }

// StateHash implements statemachine.Hasher.
func (s hashed) StateHash() uint64 {
	hash, err := s.h.hash()
	broken(err)
	return hash
}

// ConcurrentQuery implements statemachine.ConcurrentQuerier.
func (concurrent) ConcurrentQuery() {}

func machineOf(h host, has abilities) statemachine.StateMachine {
	m, x, c := machine{h, has.scheduled, has.declared}, hashed{h}, concurrent{}
	d := durable{m}
	switch {
	case has.durable && has.hashed && has.concurrent:
		return struct {
			durable
			both
		}{d, both{x, c}}
	case has.durable && has.hashed:
		return struct {
			durable
			hashed
		}{d, x}
	case has.durable && has.concurrent:
		return struct {
			durable
			concurrent
		}{d, c}
	case has.durable:
		return d
	case has.hashed && has.concurrent:
		return struct {
			machine
			both
		}{m, both{x, c}}
	case has.hashed:
		return struct {
			machine
			hashed
		}{m, x}
	case has.concurrent:
		return struct {
			machine
			concurrent
		}{m, c}
	}
	return m
}

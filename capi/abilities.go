//go:build cgo

package main

import (
	"math"

	"github.com/oarlock/oarlock/statemachine"
)

// machineFeatures lists the optional interfaces that a host's state machine implements.
type abilities struct {
	scheduled, hashed, concurrent, durable bool
	declared
}

// machineMetadata holds what a server's options declare about its state machine.
type declared struct {
	resultBytesMax       uint64 // 0 if unknown
	application, version string // empty if unknown
}

// Each of these types implements optional interfaces of package statemachine. A server detects those interfaces by type
// assertion, so newStateMachine embeds only the types for the features that the host has.
type (
	hashed     struct{ h host }
	concurrent struct{}
	both       struct {
		hashed
		concurrent
	}
)

// NextDue implements statemachine.Scheduled. If the host has no timers, nothing is ever due.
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

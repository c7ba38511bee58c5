//go:build linux

package world

import (
	"fmt"
	"io"
	"regexp"
	"time"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// This file makes the applications of a run without faults slow. They stay correct.

// callKind is a kind of call into a state machine.
type callKind string

const (
	queryCalls     callKind = "queries"
	commandCalls   callKind = "commands"
	captureCalls   callKind = "captures of snapshots"
	writeCalls     callKind = "writes of snapshots"
	restoreCalls   callKind = "restores"
	hashCalls      callKind = "hashes"
	migrationCalls callKind = "migrations"
)

// slowCloseTime returns what slow calls add to a stop. It may wait for one snapshot, and then take another. With shards, one
// can also begin just before the last quarter of timing.close_timeout, and must then fit into that quarter.
func (w *world) slowCloseTime() time.Duration {
	if hasShards(w.shape) {
		return 4 * w.callTime
	}
	return 2 * w.callTime
}

// slowName returns a new name. A command or a query that contains it takes the given time, each time that it runs.
func (w *world) slowName(length time.Duration) string {
	return fmt.Sprintf("<%v %s>", length, w.newName("call"))
}

var slowNamePattern = regexp.MustCompile(`<([0-9.ms]+) call[0-9]+>`)

// slowMachine delays the calls that all applications have.
type slowMachine struct {
	inner statemachine.StateMachine
	w     *world
	group raft.GroupID
}

// slowed returns a machine that has the optional interfaces of inner.
func (w *world) slowed(inner statemachine.StateMachine, group raft.GroupID) statemachine.StateMachine {
	m := slowMachine{inner, w, group}
	switch inner := inner.(type) {
	case *kv.Machine:
		return &slowKeys{m, inner}
	case *diskkv.Machine:
		return &slowDiskKeys{m, inner}
	}
	return &slowModel{m, inner.(modelFeatures)}
}

// delay sleeps if calls of this kind are slow in the current step.
func (m slowMachine) delay(kind callKind) {
	if m.w.slowCalls == kind {
		m.beSlow(kind)
	}
}

func (m slowMachine) beSlow(kind callKind) {
	if kind != writeCalls { // Commands continue while a snapshot is written.
		m.w.noteSlowCall(m.group, m.w.newName(string(kind)))
		m.noteBusy(m.w.callTime)
	}
	time.Sleep(m.w.callTime)
}

// work sleeps for as long as the names in the requests demand. All runs of one request count as one slow call.
func (m slowMachine) work(requests ...[]byte) {
	var total time.Duration
	var name string
	for _, request := range requests {
		if match := slowNamePattern.FindSubmatch(request[:min(len(request), 128)]); match != nil {
			length, err := time.ParseDuration(string(match[1]))
			m.w.own(err)
			total, name = total+length, string(match[0])
		}
	}
	if total > busyCallTime {
		m.w.noteSlowCall(m.group, name)
		m.noteBusy(total)
	}
	time.Sleep(total)
}

// noteBusy records that the calling server begins a slow call of that length.
func (m slowMachine) noteBusy(length time.Duration) {
	for _, s := range m.w.cluster.servers {
		if s.process == virtual.Current() {
			s.busyUntil = max(s.busyUntil, m.w.Elapsed()+length)
		}
	}
}

func commandsOf(entries []statemachine.Entry) (commands [][]byte) {
	for _, entry := range entries {
		commands = append(commands, entry.Command)
	}
	return commands
}

func (m slowMachine) Apply(entry statemachine.Entry) []byte {
	m.work(entry.Command)
	return m.inner.Apply(entry)
}

func (m slowMachine) Query(query []byte) ([]byte, error) {
	m.work(query)
	return m.inner.Query(query)
}

func (m slowMachine) Snapshot() (statemachine.Snapshot, error) {
	m.delay(captureCalls)
	snapshot, err := m.inner.Snapshot()
	if err != nil {
		return nil, err
	}
	return slowSnapshot{snapshot, m}, nil
}

func (m slowMachine) AllowsEmptySnapshots() bool {
	declared, ok := m.inner.(statemachine.EmptySnapshots)
	return ok && declared.AllowsEmptySnapshots()
}

func (m slowMachine) Restore(snapshot io.Reader) error {
	m.delay(restoreCalls)
	return m.inner.Restore(snapshot)
}

// StateHash always takes the same time for the same state. A server relies on that when it limits the hashes of its next start.
func (m slowMachine) StateHash() uint64 {
	hash := m.inner.(statemachine.Hasher).StateHash()
	if _, known := m.w.slowHashes[hash]; !known {
		m.w.slowHashes[hash] = m.w.slowCalls == hashCalls
	}
	if m.w.slowHashes[hash] {
		m.beSlow(hashCalls)
	}
	return hash
}

type slowSnapshot struct {
	statemachine.Snapshot
	machine slowMachine
}

func (s slowSnapshot) WriteTo(to io.Writer) (int64, error) {
	s.machine.delay(writeCalls)
	return s.Snapshot.WriteTo(to)
}

// commonFeatures are the optional interfaces of all applications, except those that slowMachine implements.
type commonFeatures interface {
	statemachine.Identified
	statemachine.Scheduled
	statemachine.TopicMarker
}

type keysFeatures interface {
	commonFeatures
	statemachine.BoundedResults
	statemachine.ConcurrentQuerier
}

type slowKeys struct {
	slowMachine
	keysFeatures
}

func (m *slowKeys) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	m.work(commandsOf(entries)...)
	m.inner.(statemachine.BatchApplier).ApplyBatch(entries, results)
}

type diskFeatures interface {
	keysFeatures
	statemachine.Durable
	statemachine.DurableSyncer
	statemachine.ThreadIndependent
	statemachine.Versioned
	io.Closer
}

type slowDiskKeys struct {
	slowMachine
	diskFeatures
}

func (m *slowDiskKeys) StreamingMachine() statemachine.StateMachine { return m }

func (m *slowDiskKeys) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	m.work(commandsOf(entries)...)
	return m.diskFeatures.ApplyDurable(entries, results, through, changes)
}

func (m *slowDiskKeys) RestoreDurable(snapshot io.Reader, index uint64, records []statemachine.Record) error {
	m.delay(restoreCalls)
	return m.diskFeatures.RestoreDurable(snapshot, index, records)
}

type modelFeatures interface {
	commonFeatures
	rows.Holder
	statemachine.Admitter
	statemachine.Inspector
	statemachine.Typed
	statemachine.Versioned
}

type slowModel struct {
	slowMachine
	modelFeatures
}

func (m *slowModel) Migrate(to uint64, entry statemachine.Entry) error {
	m.delay(migrationCalls)
	return m.modelFeatures.Migrate(to, entry)
}

package oarlock

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"sync"

	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// Topics lets a state machine wake only the queries that are waiting for the data that changed. Embed it in a model's state or in
// your own state machine, and call its method Changed(topic) whenever you change something that a query may wait for. Topics is
// not included in snapshots. Without it, every waiting query runs again after every batch of commands.
type Topics = statemachine.Topics

// NotYet creates the error that a query function returns to make its caller wait. The server runs the query again after
// one of the topics has changed. Without topics, it does so after every batch of commands.
func NotYet(topics ...string) error { return statemachine.NotYet(topics...) }

// Read calls the given function with the node's state. Consistency works as in Node.Query. Copy the data you need; do not
// modify the state or keep references to it. The function must not call Propose, Query or Read: such a call can deadlock.
//
// The function sees the state of one moment, and runs beside commands and other queries. So lock the variables that it shares
// with those. But if the state has a map, a slice or a pointer outside its tables, commands and other queries wait for it.
//
// The function never runs after Read has returned. If ctx is done while the function is running, Read waits for it. So let
// a long loop check ctx.
// The error matches ErrBehind if this node's state machine is stuck or quarantined, or if its disk is full.
//
// Read sees only group 1, which Options.Machine runs. To read a shard, use NewQuery. If the node also runs the model as a
// shard, and group 1 has executed no command, Read fails with an error that matches client.ErrQuery.
func (m *Model[S, C, R]) Read(ctx context.Context, node *Node, read func(state S), consistency ...Consistency) error {
	// A machine that wraps the model's must see a query for each call, so its calls form no batches.
	machine, isUnwrapped := node.machine.(*modelMachine)
	isLinearizable := len(consistency) == 0 || len(consistency) == 1 && consistency[0] == Consistency{}
	hasFunction := read != nil // Otherwise the call's own query reports the panic.
	if isUnwrapped && machine.model == m.core && isLinearizable && hasFunction {
		machine.batches.readers.Add(1)
		defer machine.batches.readers.Add(-1)
		if err := machine.readInBatch(ctx, node, readFunction[S](read)); !errors.Is(err, errNotBatched) {
			return err
		}
	}
	return m.core.reads.run(ctx, node, node.runsAsShard(m.core), consistency, func(state *typed.State) error {
		read(state.Read().(S))
		return nil
	})
}

// Read is like Model.Read, but returns what the function returns. The function's error reaches the caller as it is, so use
// Model.Wait instead of NotYet. After any other error, the value is zero.
func Read[S, T, C, R any](ctx context.Context, model *Model[S, C, R], node *Node, read func(state S) (T, error),
	consistency ...Consistency,
) (T, error) {
	var value T
	var failure error
	if err := model.Read(ctx, node, func(state S) { value, failure = read(state) }, consistency...); err != nil {
		return *new(T), err
	}
	return value, failure
}

// Wait calls ready with the node's state until it returns true: first as a linearizable Read, and again whenever one of
// the topics has changed (see Topics). The rules of Read apply. A condition that holds only in the middle of a batch of
// commands may go unnoticed, so wait for something that lasts, such as a revision other than the one that you have seen.
func (m *Model[S, C, R]) Wait(ctx context.Context, node *Node, ready func(state S) bool, topics ...string) error {
	notYet := NotYet(topics...)
	return m.core.reads.run(ctx, node, node.runsAsShard(m.core), nil, func(state *typed.State) error {
		if ready(state.Read().(S)) {
			return nil
		}
		return notYet
	})
}

// localReads holds the callbacks of pending Read and Wait calls, each under a random key that a remote client cannot
// guess. The call sends the key as an ordinary query, so it works even if another state machine wraps the model's.
type localReads struct {
	mu      sync.Mutex // guards the next two fields, which the first call sets
	pending map[readKey]*localRead
	random  *mathrand.ChaCha8 // cryptographically strong, and much cheaper than the system's generator
}

// A readKey is localReadMark, followed by random bytes.
type readKey [len(localReadMark) + 16]byte

// localReadMark is the prefix of the queries that Read and Wait send. It looks like a named query with an empty name, so
// it cannot collide with a real one.
const localReadMark = "\xc1\xa0local"

func isLocalRead(query []byte) bool {
	return len(query) == len(readKey{}) && string(query[:len(localReadMark)]) == localReadMark
}

type localRead struct {
	key  readKey
	mu   sync.Mutex               // held while read runs, because it may write to the caller's variables
	read func(*typed.State) error // the callback; nil once it has succeeded, or Read or Wait has returned

	isBesideShards bool // the node also runs the model as a shard, which the call does not reach
}

func (l *localReads) run(ctx context.Context, node *Node, isBesideShards bool, consistency []Consistency, read func(*typed.State) error) error {
	r := &localRead{read: read, isBesideShards: isBesideShards}
	l.add(r)
	defer l.end(r)
	if _, err := node.Query(ctx, r.key[:], consistency...); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.read != nil {
		return errOtherModel
	}
	return nil
}

// add gives a call a new key. No key is used twice: the query of a cancelled call may still be queued, and would run the
// next callback before its read is confirmed.
func (l *localReads) add(r *localRead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pending == nil {
		var seed [32]byte
		_, _ = rand.Read(seed[:]) // rand.Read never fails.
		l.pending = make(map[readKey]*localRead)
		l.random = mathrand.NewChaCha8(seed)
	}
	_, _ = l.random.Read(r.key[copy(r.key[:], localReadMark):]) // This never fails either.
	l.pending[r.key] = r
}

// end waits for a call's callback if it is running, and ensures that it never runs afterwards.
func (l *localReads) end(r *localRead) {
	l.remove(r)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.read = nil
}

func (l *localReads) remove(r *localRead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.pending, r.key)
}

var errOtherModel = fmt.Errorf("%w: the node does not run this Model: call the Model whose New has made the node's state machine", wire.ErrQuery)

// answer runs the Read or Wait callback whose key is query. local is false if the query does not come from Read or Wait.
// requireUsed may refuse a call that would miss shards.
func (l *localReads) answer(query []byte, state *typed.State, requireUsed func() error) (local bool, err error) {
	if !isLocalRead(query) {
		return false, nil
	}
	l.mu.Lock()
	r := l.pending[readKey(query)]
	l.mu.Unlock()
	if r == nil { // Read or Wait has already returned, or was called on another Model.
		return true, nil
	}
	if r.isBesideShards {
		if err := requireUsed(); err != nil {
			return true, err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.read != nil {
		if err = r.read(state); err == nil {
			r.read = nil
		}
	}
	return true, err
}

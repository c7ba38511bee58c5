package levels

import (
	"bytes"
	"encoding/gob"
	"io"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

// A host is a way to run a model in a server.
type host struct {
	name       string
	getsSchema bool
	neverRises bool // the model cannot learn the level
	newMachine func(model func() oarlock.StateMachine) oarlock.StateMachine
}

type timedModel interface {
	statemachine.StateMachine
	statemachine.Scheduled
	statemachine.Hasher
}

// forwarder passes each entry on through a function.
type forwarder struct {
	timedModel
	pass func(inner timedModel, e oarlock.Entry) []byte
}

func (f forwarder) Apply(e oarlock.Entry) []byte { return f.pass(f.timedModel, e) }

func forwarding(name string, pass func(inner timedModel, e oarlock.Entry) []byte) host {
	return host{name: name, newMachine: func(model func() oarlock.StateMachine) oarlock.StateMachine {
		return forwarder{model().(timedModel), pass}
	}}
}

func passWhole(inner timedModel, e oarlock.Entry) []byte { return inner.Apply(e) }

func passBare(inner timedModel, e oarlock.Entry) []byte {
	return inner.Apply(oarlock.Entry{Time: e.Time, Command: e.Command})
}

func passToGoroutine(inner timedModel, e oarlock.Entry) []byte {
	result := make(chan []byte)
	go func() { result <- inner.Apply(e) }()
	return <-result
}

type batcher struct{ timedModel }

func (b batcher) ApplyBatch(entries []oarlock.Entry, results [][]byte) {
	for i, e := range entries {
		results[i] = passBare(b.timedModel, e)
	}
}

// typedWrapper passes on the schema, but is no layer.
type typedWrapper struct {
	timedModel
	statemachine.Typed
}

// pair has a second model, which gets no command.
type pair struct {
	timedModel
	idle oarlock.StateMachine
}

func (p pair) Snapshot() (oarlock.Snapshot, error) {
	var parts [2][]byte
	for i, m := range []oarlock.StateMachine{p.timedModel, p.idle} {
		part, err := snapshotOf(m)
		if err != nil {
			return nil, err
		}
		parts[i] = part
	}
	var whole bytes.Buffer
	err := gob.NewEncoder(&whole).Encode(parts)
	return oarlock.Encoded(whole.Bytes()), err
}

func (p pair) Restore(snapshot io.Reader) error {
	var parts [2][]byte
	if err := gob.NewDecoder(snapshot).Decode(&parts); err != nil {
		return err
	}
	if err := p.timedModel.Restore(bytes.NewReader(parts[0])); err != nil {
		return err
	}
	return p.idle.Restore(bytes.NewReader(parts[1]))
}

// hosts returns all ways. seed is a command that changes nothing.
func hosts(seed []byte) []host {
	lost := forwarding("a new entry on another goroutine", func(inner timedModel, e oarlock.Entry) []byte {
		return passToGoroutine(inner, oarlock.Entry{Index: e.Index, Term: e.Term, Time: e.Time, Command: e.Command})
	})
	lost.neverRises = true
	return []host{
		{name: "plain", getsSchema: true, newMachine: func(model func() oarlock.StateMachine) oarlock.StateMachine { return model() }},
		{name: "typed", getsSchema: true, newMachine: func(model func() oarlock.StateMachine) oarlock.StateMachine {
			m := model()
			return typedWrapper{m.(timedModel), m.(statemachine.Typed)}
		}},
		forwarding("the whole entry", passWhole),
		forwarding("a new entry", passBare),
		forwarding("another goroutine", passToGoroutine),
		lost,
		{name: "batches", newMachine: func(model func() oarlock.StateMachine) oarlock.StateMachine { return batcher{model().(timedModel)} }},
		{name: "two models", newMachine: func(model func() oarlock.StateMachine) oarlock.StateMachine {
			return pair{model().(timedModel), model()}
		}},
		{name: "used before the server starts", newMachine: func(model func() oarlock.StateMachine) oarlock.StateMachine {
			m := model().(timedModel)
			m.Apply(oarlock.Entry{Command: seed})
			return forwarder{m, passBare}
		}},
	}
}

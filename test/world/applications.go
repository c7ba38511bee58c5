//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os/signal"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// caller sends commands and queries to one group. Both a client and a node implement it.
type caller interface {
	ProposeIndexed(ctx context.Context, command []byte) ([]byte, uint64, error)
	Query(ctx context.Context, query []byte, consistency ...oarlock.Consistency) ([]byte, error)
}

// application is the client interface that the two test applications share: the key-value store and the Model.
type application interface {
	// add appends a word to the group's test value, and returns the value's new length in bytes.
	add(ctx context.Context, to caller, word string) (length int, index uint64, err error)
	read(ctx context.Context, of caller, consistency ...oarlock.Consistency) (value string, err error)
	// awaitChange waits until the value differs from known, and returns the new value.
	awaitChange(ctx context.Context, of caller, known string) (value string, err error)
	// lease starts a named timer, and awaitExpiry waits until it has fired. A long name can be used to make a large write.
	lease(ctx context.Context, to caller, name string, ttl time.Duration) error
	awaitExpiry(ctx context.Context, of caller, name string) error
	// store replaces the large value in one of the group's slots. Nothing reads it.
	store(ctx context.Context, to caller, slot int, data []byte) (index uint64, err error)
	// wordOf returns the word that a command appends, or "" if the command did not come from add.
	wordOf(command []byte) string
}

// keyValue implements application with the key-value store.
type keyValue struct{}

var valueKey = []byte("value")

func (keyValue) add(ctx context.Context, to caller, word string) (length int, index uint64, err error) {
	result, index, err := to.ProposeIndexed(ctx, kv.Append(valueKey, []byte(word)))
	if err == nil {
		length, err = kv.DecodeAppend(result)
	}
	return length, index, err
}

func decodeValue(result []byte, err error) (string, error) {
	if err == nil {
		result, _, err = kv.DecodeGet(result)
	}
	return string(result), err
}

func (keyValue) read(ctx context.Context, of caller, consistency ...oarlock.Consistency) (string, error) {
	return decodeValue(of.Query(ctx, kv.Get(valueKey), consistency...))
}

func (keyValue) awaitChange(ctx context.Context, of caller, known string) (string, error) {
	var bytes []byte // If known is empty, pass nil, which means that the key is missing.
	return decodeValue(of.Query(ctx, kv.GetChanged(valueKey, append(bytes, known...))))
}

func leaseKey(name string) []byte { return []byte(name[:min(len(name), 32)]) }

func (keyValue) lease(ctx context.Context, to caller, name string, ttl time.Duration) error {
	_, _, err := to.ProposeIndexed(ctx, kv.PutExpiring(leaseKey(name), []byte(name), int64(ttl)))
	return err
}

func (keyValue) awaitExpiry(ctx context.Context, of caller, name string) error {
	_, err := of.Query(ctx, kv.GetMissing(leaseKey(name)))
	return err
}

func (keyValue) store(ctx context.Context, to caller, slot int, data []byte) (uint64, error) {
	_, index, err := to.ProposeIndexed(ctx, kv.Put(fmt.Append(nil, "ballast", slot), data))
	return index, err
}

func (keyValue) wordOf(command []byte) string {
	word := command[max(0, len(command)-wordBytes):]
	if string(kv.Append(valueKey, word)) != string(command) {
		return ""
	}
	return string(word)
}

// kind is the name under which the servers register the application for shards.
func (s shape) kind() string {
	if s.model {
		return "model"
	}
	return "kv"
}

// embed is the main function of a program that runs a server through the root package.
func (w *world) embed(s *server) (status int) {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	machine := w.newStateMachine(s, raft.DefaultGroup, s.databaseDir())
	if database, ok := machine.(io.Closer); ok {
		defer func() {
			if err := database.Close(); virtual.Current().Alive() { // A killed process cannot write.
				w.own(err)
			}
		}()
	}
	w.namePod(s)
	node, err := w.startNode(ctx, s, func(o *oarlock.Options) {
		o.Machine = machine
		w.setApplication(s, o)
	})
	if err != nil && s.way == asPod && ctx.Err() != nil { // The pod was still waiting.
		return 0
	}
	if err == nil {
		if !s.isWitness() {
			s.node = node
			w.service.callThrough(s)
		}
		select {
		case <-ctx.Done():
		case <-node.Done():
			err = node.Err()
		}
		s.node = nil
		err = errors.Join(err, w.closeNode(node))
	}
	if err != nil {
		fmt.Fprintln(virtual.Output{}, err)
		return 1
	}
	return 0
}

// isSlowed reports whether the application on s has slow calls.
func (w *world) isSlowed(s *server) bool { return w.faultless && !s.cluster.temporary }

// newStateMachine returns the application of s for one group. With keys on disk, it opens the database in dir.
func (w *world) newStateMachine(s *server, group raft.GroupID, dir string) oarlock.StateMachine {
	var machine oarlock.StateMachine = kv.New()
	if w.model {
		machine = w.newModel(s.release, s.keepsIndex(), &s.defects)
	} else if w.onDisk && !s.isWitness() {
		var err error
		machine, err = diskkv.Open(dir, pebblestate.Options{CacheBytes: 1 << 20})
		w.own(err)
	}
	if w.isSlowed(s) {
		return w.slowed(machine, group)
	}
	return machine
}

// setApplication sets the options that belong to the program of s, except for the state machine of group 1.
func (w *world) setApplication(s *server, o *oarlock.Options) {
	levels, err := config.LevelsFromEnvironment()
	w.own(err)
	o.Logger = slog.New(levels.Handler(slog.NewTextHandler(virtual.Output{}, &slog.HandlerOptions{Level: slog.LevelDebug})))
	o.Witness = s.isWitness()
	if w.hasRowsOnDisk(s) {
		settings := map[string]string{"tables.storage": "disk"}
		maps.Copy(settings, o.Settings)
		o.Settings = settings
	}
	o.Kinds = map[string]oarlock.Kind{w.kind(): {New: func(info oarlock.GroupInfo) (oarlock.StateMachine, error) {
		if s.refusesShards {
			return nil, errors.New("too many open files")
		}
		machine := w.newStateMachine(s, raft.GroupID(info.ID), info.Dir)
		if s.failsInShards {
			return failingMachine{machine}, nil
		}
		return machine, nil
	}}}
	if w.groups > 1 {
		initial := s.initialMembers()
		o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) (err error) {
			for group := 2; group <= w.groups; group++ {
				err = errors.Join(err, open(uint64(group), w.newStateMachine(s, raft.GroupID(group), ""), initial...))
			}
			return err
		}
	}
}

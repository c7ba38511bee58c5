package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// drillApplication is a program whose state is one value to which commands append.
type drillApplication struct {
	name string
	// build returns the program that runs a server.
	build   func(t *testing.T) string
	command func(word []byte) []byte
	length  func(result []byte) (int, error)
	query   []byte
	value   func(result []byte) ([]byte, error)
	// ballast, if set, is a command that enlarges the state, so that a backup is sent in several parts.
	ballast []byte
}

func plainValue(result []byte) ([]byte, error) { return result, nil }

var drillKV = drillApplication{
	name: "kv", build: func(*testing.T) string { return binary },
	command: func(word []byte) []byte { return kv.Append([]byte("words"), word) }, length: kv.DecodeAppend,
	query: kv.Get([]byte("words")),
	value: func(result []byte) ([]byte, error) {
		value, _, err := kv.DecodeGet(result)
		return value, err
	},
	ballast: kv.Put([]byte("ballast"), make([]byte, 1500<<10)),
}

var drillModel = drillApplication{
	name: "model", value: plainValue,
	build: func(t *testing.T) string {
		path := filepath.Join(t.TempDir(), "model")
		runToEnd(t, nil, "go", "build", "-o", path, "./testdata/drill").succeeds(t)
		return path
	},
	command: func(word []byte) []byte { return append([]byte{0xa0 | wordBytes}, word...) }, // a MessagePack string
	length: func(result []byte) (int, error) {
		var answer struct {
			Refusal string
			Length  int
		}
		err := msgpack.Unmarshal(result, &answer)
		return answer.Length, err
	},
}

var drillPython = drillApplication{
	name: "python", value: plainValue,
	build: func(t *testing.T) string {
		library := os.Getenv("OARLOCK_LIBRARY")
		require.FileExists(t, library, "OARLOCK_LIBRARY must name the library that `make lib` builds")
		// A version manager's wrapper can take longer to start than the interpreter, so it runs only once.
		python := runToEnd(t, nil, "python3", "-c", "import sys; print(sys.executable, end='')").succeeds(t)
		here, err := os.Getwd()
		require.NoError(t, err)
		dir := t.TempDir()
		script := fmt.Sprintf("#!/bin/sh\nunset PYTHONDONTWRITEBYTECODE\nOARLOCK_LIBRARY='%s' PYTHONPYCACHEPREFIX='%s' "+
			"PYTHONPATH='%[3]s/../../bindings/python' exec '%[4]s' '%[3]s/testdata/drill/words.py' \"$@\"\n", library, dir, here, python)
		path := filepath.Join(dir, "python")
		require.NoError(t, os.WriteFile(path, []byte(script), 0o700))
		return path
	},
	command: func(word []byte) []byte { return word },
	length:  func(result []byte) (int, error) { return strconv.Atoi(string(result)) },
}

// drillWriterTimeouts has one element for each writer. The short timeout causes refused writes and unknown outcomes.
var drillWriterTimeouts = []time.Duration{testTimeout, testTimeout, 200 * time.Millisecond}

// startWriters starts clients that write to the running cluster about 60 times a second, until stopWriters is called.
func (d *drill) startWriters() {
	ctx, cancel := context.WithCancel(d.t.Context())
	var all sync.WaitGroup
	for number, timeout := range drillWriterTimeouts {
		s, cl := d.soak, d.newClient()
		all.Go(func() {
			defer s.closeClient(cl)
			r := rand.New(rand.NewPCG(s.seed, uint64(number)))
			for sleep(ctx, time.Duration(r.Int64N(int64(100*time.Millisecond)))) {
				call, cancel := context.WithTimeout(ctx, timeout)
				d.write(call, cl)
				cancel()
			}
		})
	}
	d.stopWriters = func() { cancel(); all.Wait() }
}

// write appends a new word and records the call in the ledger.
func (d *drill) write(ctx context.Context, cl *client.Client) {
	number := d.ledger.begin(d.ledger.now(0))
	result, err := cl.Propose(ctx, d.app.command(formatWord(number)))
	length := 0
	if err == nil {
		// A result that cannot be decoded gives an impossible position, which the ledger reports.
		length, _ = d.app.length(result)
	}
	d.ledger.end(number, d.ledger.now(cl.Seen()), length, err)
}

// awaitWrites waits until some new writes have been acknowledged.
func (d *drill) awaitWrites() {
	d.t.Helper()
	from := time.Now()
	eventually(d.t, "writes are acknowledged", func() error {
		if n := d.ledger.count(writeAcknowledged, from, time.Now()); n < 3 {
			return fmt.Errorf("only %d", n)
		}
		return nil
	})
}

// read returns the state of a cluster whose servers all run, and the period in which it was read.
func (d *drill) read(s *soak) (state []int, during cut) {
	d.t.Helper()
	cl := s.newClient(func(o *client.Options) { o.Sessionless, o.BackoffMax = true, 30*time.Millisecond })
	defer s.closeClient(cl)
	var result []byte
	eventually(d.t, "the state can be read", func() (err error) {
		s.requireRunning()
		ctx, cancel := context.WithTimeout(d.t.Context(), 10*time.Second)
		defer cancel()
		during.from = time.Now()
		result, err = cl.Query(ctx, d.app.query)
		return err
	})
	during.to = time.Now()
	if s == d.soak {
		d.ledger.now(cl.Seen())
	}
	value, err := d.app.value(result)
	require.NoError(d.t, err)
	state, err = parseWords(value)
	require.NoError(d.t, err)
	return state, during
}

// observe compares the running cluster with the ledger.
func (d *drill) observe() {
	d.t.Helper()
	require.NoError(d.t, d.ledger.observe(d.read(d.soak)), "the running cluster")
}

// requireRunning fails if a member's process has ended.
func (s *soak) requireRunning() {
	s.t.Helper()
	for _, id := range s.members {
		require.False(s.t, s.nodes[id].hasExited(), "server %d has stopped by itself", id)
	}
}

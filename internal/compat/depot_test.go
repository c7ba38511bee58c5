package compat

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// This file is the application that wrote the stores in testdata. It must compile against 0.3.0, and behave as it did
// then. Its one server has a Model in group 1, a pebblestate machine in group 2, and key-value stores in shards.

type (
	depot struct {
		oarlock.Topics
		Stock    map[string]int64 // in version 1 boxes, in version 2 pieces
		Orders   []order
		Reserved oarlock.Timers
		Expired  []string
		Entries  []uint64 // the index and the time of each order
	}
	order struct {
		Item    string
		Count   int64
		Placed  time.Time
		Weight  float32
		Labels  map[string][]byte
		Reserve time.Duration
	}
)

var (
	errSoldOut = errors.New("sold out")

	depotModel = oarlock.ModelOf(&depot{Stock: map[string]int64{"nail": 5}}).Named("depot").Errors(errSoldOut).
			OnTimer("Reserved", (*depot).expire).Version(2, (*depot).countPieces, nil)
	place = oarlock.NewCommand(depotModel, "place", (*depot).place)
	show  = oarlock.NewQuery(depotModel, "show", (*depot).show)
)

func (d *depot) expire(_ oarlock.Entry, item string) { d.Expired = append(d.Expired, item) }

func (d *depot) countPieces(oarlock.Entry) error {
	for item := range d.Stock {
		d.Stock[item] *= 12
	}
	return nil
}

func (d *depot) place(e oarlock.Entry, o order) (map[string]int64, error) {
	if d.Stock[o.Item]+o.Count < 0 {
		return nil, fmt.Errorf("%s: %w", o.Item, errSoldOut)
	}
	d.Stock[o.Item] += o.Count
	d.Orders, d.Entries = append(d.Orders, o), append(d.Entries, e.Index, uint64(e.Time))
	if o.Reserve > 0 {
		d.Reserved.Set(e, o.Item, o.Reserve)
	}
	return d.Stock, nil
}

// show leaves out what depends on the entries' indexes and times, unless exact is set.
func (d *depot) show(exact bool) (string, error) {
	due, reserved := d.Reserved.Due("bolt")
	text := fmt.Sprint(d.Stock, d.Orders, d.Expired, reserved)
	if exact {
		text += fmt.Sprint(" ", due, d.Entries)
	}
	return text, nil
}

// notes appends to a key, or deletes it if the text is empty. It returns the key's previous value.
var notes = pebblestate.Options{
	Name: "notes", CacheBytes: 1 << 20, Share: 16,
	Apply: func(tx *pebblestate.Tx, e oarlock.Entry) []byte {
		key, text, _ := bytes.Cut(e.Command, []byte("="))
		before, _ := tx.Get(key)
		before = bytes.Clone(before)
		if len(text) == 0 {
			tx.Delete(key)
		} else {
			tx.Set(key, append(bytes.Clone(before), text...))
		}
		return before
	},
	Query: func(view *pebblestate.View, _ []byte) (all []byte, _ error) {
		for key, text := range view.Scan(nil, nil) {
			all = fmt.Appendf(all, "%s=%s ", key, text)
		}
		return all, nil
	},
}

// The sets have the names of their kinds.
var depotSets = []string{"memory", "disk"}

var depotKinds = map[string]oarlock.Kind{
	"memory": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return kv.New(), nil }},
	"disk": {New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
		return diskkv.Open(g.Dir, pebblestate.Options{CacheBytes: 1 << 20, Share: 16})
	}},
}

// A starter starts a server, as oarlock.Start does.
type starter = func(oarlock.Options) (*oarlock.Node, error)

// A depotServer is the running application.
type depotServer struct {
	*oarlock.Node
	t     *testing.T
	ctx   context.Context
	notes *pebblestate.Machine
}

// startDepot starts the server whose files are in dir. The store records a made-up address, so that it needs no
// particular port.
func startDepot(t *testing.T, dir string, start starter) *depotServer {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	s := &depotServer{t: t, ctx: ctx}
	s.notes, err = pebblestate.Open(filepath.Join(dir, "notes"), notes)
	require.NoError(t, err)
	s.Node, err = start(oarlock.Options{
		ID: 1, Dir: filepath.Join(dir, "data"), Address: "localhost:1", Listener: listener, Logger: slog.New(slog.DiscardHandler),
		Dial: func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
		},
		Machine: depotModel.New(), Kinds: depotKinds,
		OpenGroups: func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
			return open(2, s.notes, 1)
		},
	})
	require.NoError(t, err)
	t.Cleanup(s.stop)
	require.NoError(t, s.WaitReady(ctx))
	return s
}

func (s *depotServer) stop() {
	require.NoError(s.t, s.Close())
	require.NoError(s.t, s.notes.Close())
}

// A call is a command for one group.
type call struct {
	Group   raft.GroupID
	Command []byte
}

func (s *depotServer) set(name string) *client.Shards {
	set, err := s.Shards(s.ctx, name)
	require.NoError(s.t, err)
	return set
}

// calls returns the commands of a round. Their results depend on those of all earlier rounds.
func (s *depotServer) calls(round int) (calls []call) {
	for _, o := range []order{
		{Item: "bolt", Count: 7 << (16 * round), Placed: time.Unix(1_700_000_000, 123).UTC(), Weight: 0.25, Reserve: 1000 * time.Hour},
		{Item: "nut", Count: 3, Labels: map[string][]byte{"b": {0, 255}, "a": {byte(round)}}, Reserve: time.Nanosecond},
		{Item: "nail", Count: -50},
	} {
		calls = append(calls, call{1, place.Encode(o)})
	}
	for _, note := range []string{fmt.Sprintf("all=%d,", round), fmt.Sprintf("round-%d=kept", round), "round-1="} {
		calls = append(calls, call{2, []byte(note)})
	}
	for _, name := range depotSets {
		set := s.set(name)
		for _, word := range []string{"ada", "grace", "edsger", "leslie"} {
			key, value := []byte(word), fmt.Append(nil, round)
			for _, command := range [][]byte{
				kv.Append(key, value),
				kv.CompareAndSet(key, []byte("12"), []byte("two")),
				kv.PutExpiring([]byte(word+"!"), value, int64(1000*time.Hour)),
			} {
				calls = append(calls, call{set.For(word).ChosenGroup(), command})
			}
		}
	}
	return calls
}

// run executes the commands of a round, and returns their results.
func (s *depotServer) run(round int) (results []string) {
	for _, c := range s.calls(round) {
		result, err := s.Client().Group(c.Group).Propose(s.ctx, c.Command)
		require.NoError(s.t, err)
		results = append(results, fmt.Sprintf("%q", result))
	}
	return results
}

// state describes the state of every group. See depot.show for exact.
func (s *depotServer) state(exact bool) map[string]string {
	text, err := show.Ask(s.ctx, s.Node, exact)
	require.NoError(s.t, err)
	all, err := s.Client().Group(2).Query(s.ctx, nil)
	require.NoError(s.t, err)
	state := map[string]string{"depot": text, "notes": string(all)}
	sets, err := s.Client().ListShards(s.ctx)
	require.NoError(s.t, err)
	for _, set := range sets {
		for i, shard := range s.set(set.Name).All() {
			pairs, err := shard.Query(s.ctx, kv.Scan(nil, nil, 100))
			require.NoError(s.t, err)
			state[fmt.Sprint(set.Name, "/", i)] = fmt.Sprintf("%q", pairs)
		}
	}
	return state
}

// A recording holds what the release did with one store.
type recording struct {
	// First is the exact state after round 1, and FirstTime a time at which the archive has it. Snapshots follow.
	First     map[string]string
	FirstTime time.Time
	// Sessions are the calls of round 2.
	Sessions []sessionCall
	// Stored is the exact state after round 2. The store, the backups and the archive end there.
	Stored map[string]string
	// Results and Final come from round 3, which the release executed after a restart.
	Results []string
	Final   map[string]string
}

// A sessionCall is an executed call whose result is still in its session.
type sessionCall struct {
	call
	Session, Sequence, Index uint64
	Result                   []byte
}

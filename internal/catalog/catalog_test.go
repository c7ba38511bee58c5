package catalog

import (
	"bytes"
	"context"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

var update = flag.Bool("update", false, "rewrite testdata/encodings.txt")

// direct calls a Machine without a cluster.
type direct struct {
	*Machine
	beforeQuery func()
}

func newDirect() *direct { return &direct{Machine: NewMachine(func() {}), beforeQuery: func() {}} }

func (d *direct) Propose(_ context.Context, command []byte) ([]byte, error) {
	return d.Apply(statemachine.Entry{Command: command}), nil
}

func (d *direct) Query(_ context.Context, query []byte, _ ...raft.Consistency) ([]byte, error) {
	d.beforeQuery()
	result, err := d.Machine.Query(query)
	if len(result) > 2<<20 {
		return nil, fmt.Errorf("a result of %d bytes exceeds the default limit", len(result))
	}
	return result, err
}

func (d *direct) do(t *testing.T, commands ...Command) {
	t.Helper()
	for _, c := range commands {
		require.NoError(t, Do(t.Context(), d, c))
	}
}

func storesOf(ids ...raft.ServerID) (stores []Store) {
	for _, id := range ids {
		stores = append(stores, Store{Server: id, ID: raft.StoreID{byte(id)}})
	}
	return stores
}

// joinAll returns the commands with which four servers join.
func joinAll() []Command {
	servers := &Servers{Cluster: raft.ClusterID{7}, Index: 5}
	commands := []Command{{Servers: servers}}
	for _, s := range storesOf(1, 2, 3, 4) {
		servers.Members = append(servers.Members, Server{Store: s, Address: fmt.Sprint("s", s.Server), Voter: s.Server < 4})
		commands = append(commands, Command{Register: &Register{Store: s, Zone: "z", Kinds: []string{"kv"}}})
	}
	return commands
}

const firstID = Group + 1

// story has every kind of command, and each changes the state. The first eight leave an active shard on servers 1 to 3.
func story() []Command {
	paused := true
	return append(joinAll(),
		Command{Create: &Create{Name: "users", Kind: "kv", Count: 1, Replicas: 3}},
		Command{Place: []Placement{{Group: firstID, Revision: 6, Wanted: []raft.ServerID{1, 2, 3}}}},
		Command{Reports: []Report{{Group: firstID, Leader: 2, Members: storesOf(1, 2, 3), At: wire.Position{Term: 1, Index: 2}}}},
		Command{Move: &Move{Group: firstID, From: 3, To: 4}},
		Command{Reports: []Report{{Group: firstID, Leader: 2, Members: storesOf(1, 2, 4), MembersIndex: 5, At: wire.Position{Term: 1, Index: 6}}}},
		Command{Releases: []Release{{Group: firstID, Revision: 10, Store: storesOf(3)[0]}}},
		Command{Drain: &Drain{Server: 3}},
		Command{Reach: &Reach{Down: []raft.ServerID{3}}},
		Command{Pause: &paused},
		Command{Recover: &Recover{Group: firstID, Server: 1, Copy: true, Time: 9}},
		Command{Publish: firstID + 1},
		Command{Discard: firstID},
		Command{Delete: &Delete{Name: "users", ID: firstID}},
	)
}

func snapshotOf(t *testing.T, m *Machine) []byte {
	var b bytes.Buffer
	s, err := m.Snapshot()
	require.NoError(t, err)
	_, err = s.WriteTo(&b)
	require.NoError(t, err)
	require.NoError(t, s.Close())
	return b.Bytes()
}

// Logs, snapshots and clients of earlier releases have these bytes.
func TestEncodingsDoNotChange(t *testing.T) {
	var text strings.Builder
	line := func(what string, b []byte) { fmt.Fprintln(&text, what, hex.EncodeToString(b)) }
	d := newDirect()
	for i, c := range story() {
		d.do(t, c)
		require.EqualValues(t, i+1, d.State().Revision)
		line("command", Encode(c))
		if c.Pause == nil && c.Recover == nil {
			continue
		}
		line("state", snapshotOf(t, d.Machine))
		for _, r := range []Request{{Map: "users"}, {From: firstID}} {
			line("request", Encode(r))
			line("answer", Encode(d.State().answer(r)))
		}
	}
	line("state", snapshotOf(t, d.Machine))
	line("result", Encode(resultOf(fmt.Errorf("%w: text", ErrNoSet))))
	const file = "testdata/encodings.txt"
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(text.String()), 0o600))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, strings.Split(string(want), "\n"), strings.Split(text.String(), "\n"))
}

func TestRestoredMachineContinuesLikeTheOriginal(t *testing.T) {
	original := newDirect()
	for _, c := range story() {
		restored, before := newDirect(), original.State()
		saved := snapshotOf(t, original.Machine)
		require.NoError(t, restored.Restore(bytes.NewReader(saved)))
		original.do(t, c)
		restored.do(t, c)
		require.Equal(t, snapshotOf(t, original.Machine), snapshotOf(t, restored.Machine))
		require.Equal(t, saved, Encode(before), "a command has modified an earlier state")
	}
}

func TestRepeatedCommandChangesNothing(t *testing.T) {
	state := new(State)
	for i, c := range story() {
		state, _ = state.After(c)
		again, err := state.After(c)
		require.Same(t, state, again, "command %d", i)
		require.Equal(t, c.Delete != nil, err != nil, "command %d: %v", i, err)
	}
}

func TestDamagedInputChangesNothing(t *testing.T) {
	d := newDirect()
	d.do(t, story()[:8]...)
	before, saved := d.State(), snapshotOf(t, d.Machine)
	bad := [][]byte{{0xc1}, {0xdd, 0xff, 0xff, 0xff, 0xff}, []byte("\x81\xa5later\x01"), []byte("\x81\xa5place\xdd\xff\xff\xff\xff")}
	bad = append(bad, append(bytes.Repeat([]byte{0x91}, 8<<20), 0)) // deep enough to overflow a stack
	for _, c := range story() {
		for whole, n := Encode(c), 0; n < len(whole); n++ {
			bad = append(bad, whole[:n])
		}
	}
	for _, b := range bad {
		var result Result
		require.NoError(t, decode(d.Apply(statemachine.Entry{Command: b}), &result, true))
		require.ErrorIs(t, result.Err(), wire.ErrMalformed, "%x", b)
		_, err := d.Machine.Query(b)
		require.ErrorIs(t, err, wire.ErrMalformed, "%x", b)
	}
	for n := range saved {
		require.ErrorIs(t, d.Restore(bytes.NewReader(saved[:n])), wire.ErrMalformed)
	}
	require.Same(t, before, d.State())
}

// A panic would stop the catalog on every server, and again after each restart.
func TestNoChangedByteOfACommandBreaksTheState(t *testing.T) {
	base := newDirect()
	for _, c := range story() {
		for whole, at := Encode(c), 0; at < len(whole); at++ {
			for _, value := range []byte{0, 1, 4, 0x7f, 0x90, 0xc0, 0xff} {
				d, changed := newDirect(), bytes.Clone(whole)
				changed[at] = value
				d.state.Store(base.State())
				d.Apply(statemachine.Entry{Command: changed})
				require.True(t, d.State().isWhole(), "%x", changed)
				d.State().Map("users")
			}
		}
		base.do(t, c)
	}
}

func TestImpossibleRequestsAreRefused(t *testing.T) {
	d := newDirect()
	require.ErrorIs(t, Do(t.Context(), d, story()[5]), ErrEarly)
	d.do(t, append(story()[:8], Command{Drain: &Drain{Server: 4}})...)
	before := d.State()
	for want, commands := range map[error][]Command{
		wire.ErrMalformed: {
			{Create: &Create{Name: "a/b", Kind: "kv", Count: 1, Replicas: 3}},
			{Create: &Create{Name: "a", Kind: "", Count: 1, Replicas: 3}},
			{Create: &Create{Name: "a", Kind: "kv", Count: CountMax + 1, Replicas: 3}},
			{Create: &Create{Name: "a", Kind: "kv", Count: 1, Replicas: 2}},
		},
		ErrSetExists: {{Create: &Create{Name: "users", Kind: "kv", Count: 2, Replicas: 3}}},
		ErrNoSet:     {{Delete: &Delete{Name: "users", ID: firstID + 1}}, {Delete: &Delete{Name: "a", ID: firstID}}},
		ErrPlacement: {
			{Create: &Create{Name: "a", Kind: "other", Count: 1, Replicas: 3}},
			{Drain: &Drain{Server: 9}},
			{Drain: &Drain{Server: 1}},
			{Move: &Move{Group: firstID + 1, From: 1, To: 2}},
			{Move: &Move{Group: firstID, From: 1, To: 2}},
			{Move: &Move{Group: firstID, From: 1, To: 4}},
		},
	} {
		for i, c := range commands {
			require.ErrorIs(t, Do(t.Context(), d, c), want, "command %d", i)
		}
	}
	require.Same(t, before, d.State())
}

func TestPagesOfAChangingCatalogMakeAWholeState(t *testing.T) {
	d, name := newDirect(), strings.Repeat("n", NameBytesMax)
	create := func(name string, count int) Command {
		return Command{Create: &Create{Name: name, Kind: "kv", Count: count, Replicas: 3}}
	}
	d.do(t, append(joinAll(), create("z", 3), create(name, CountMax), create("b", pageGroups))...)
	queries := 0
	d.beforeQuery = func() {
		queries++
		if queries == 3 {
			d.do(t, Command{Delete: &Delete{Name: name, ID: d.State().Set(name).ID}}, create("a", pageGroups+1))
		}
	}
	loaded, err := Load(t.Context(), d)
	require.NoError(t, err)
	require.Equal(t, Encode(d.State()), Encode(loaded))
}

func TestShardsOfKeysDoNotChange(t *testing.T) {
	// XXH64 of the empty string is 0xef46db3751d8e999, and that of "a" is 0xd24ec4f1a98c6e5b.
	require.Equal(t, []int{0xef, 0xd2, 2, 0}, []int{ShardOf(nil, 256), ShardOf([]byte("a"), 256), ShardOf([]byte("a"), 3), ShardOf(nil, 1)})
}

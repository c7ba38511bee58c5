// This program wrote store.zip and steps.jsonl with release 0.2.0. To write them again, run in the module's root:
//
//	old=$(mktemp -d) data=$PWD/test/node/testdata/model-0.2.0
//	git archive f1dac12 | tar -x -C "$old"
//	cp test/node/model_depot_test.go "$data/record_test.go" "$old"
//	go -C "$old" test -count=1 model_depot_test.go record_test.go -to "$data"
package oarlock_test

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"flag"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

var to = flag.String("to", "", "directory for the recording")

type recorded struct {
	oarlock.StateMachine
	journal *depotJournal
}

func (r recorded) Apply(e oarlock.Entry) []byte { return r.journal.apply(r.StateMachine, e) }

type fields = map[string]any

// commands holds values to encode, and strings to send as they are.
var commands = []any{
	depotOrder{Item: "bolt", Count: 7, Weight: 0.25, Host: net.IPv4(192, 0, 2, 1), Note: new(""), Bin: &depotBin{1, 2}},
	depotOrder{},
	// Numbers that wrap.
	fields{"Item": "nut", "Count": 300},
	fields{"Item": "nut", "Count": 200, "Serve": -1},
	fields{"Item": "rivet", "Count": uint64(1<<63 + 3), "Serve": 70000, "Bin": fields{"Row": 257, "Shelf": -2}},
	fields{"Weight": uint64(1<<64 - 2)},
	// Unknown, repeated and nil fields.
	fields{"Item": "bolt", "Count": 1, "Colour": []any{"red", fields{"Shade": 1.5}}},
	fields{"item": "bolt", "Bin": fields{"Row": 3, "Floor": 9}},
	"\x83\xa4Item\xa3nut\xa5Count\x01\xa5Count\x02",
	fields{"Item": nil, "Count": nil, "Note": nil},
	"\xc0",
	// Structs as arrays, and bytes after the value.
	[]any{"washer", 4, float32(1), 2, nil, "as an array", []any{4, 5}, false},
	[]any{},
	"\x82\xa4Item\xa3nut\xa5Count\x01 and more",
	// Refusals that change the state.
	depotOrder{Item: "bolt", Count: -100, Serve: 9, Weight: 2, Note: new("refused")},
	depotOrder{Item: "secret", Serve: 1},
	// Malformed commands.
	"", "\xc1", "plain text", "\x81\xa4Item", "\x81\xa4Item\xa9cut", "\x82\xa5Serve\x05\xa5Count\xcd\x01", "\xde\xff\xff", "\x81\x01\x02",
	[]any{"washer", 4},
	fields{"Count": "seven"},
	fields{"Count": 1.5},
	fields{"Weight": 0.1},
	fields{"List": 1},
	fields{"Host": "no address"},
	fields{"Bin": "top"},
	// Maps in a result.
	depotOrder{Item: "nail", Count: 1, List: true},
}

func TestRecord(t *testing.T) {
	dir, journal := t.TempDir(), &depotJournal{}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, listener.Close())
	address := listener.Addr().String()
	node, err := oarlock.Create(oarlock.Options{
		Cluster: "depot", ID: 1, Dir: dir, Address: address, Machine: recorded{depotModel().New(), journal}, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	admin, err := client.New(client.Options{Servers: []string{address}})
	require.NoError(t, err)
	for round := range 2 { // The snapshot lies between the rounds.
		for _, c := range commands {
			command, err := msgpack.Marshal(c)
			require.NoError(t, err)
			if raw, ok := c.(string); ok {
				command = []byte(raw)
			}
			_, err = node.Propose(t.Context(), command)
			require.NoError(t, err)
		}
		if round == 0 {
			_, err = admin.TakeSnapshot(t.Context(), address)
			require.NoError(t, err)
		}
	}
	require.NoError(t, admin.Close())
	require.NoError(t, node.Close())

	var store, steps bytes.Buffer
	archive := zip.NewWriter(&store)
	require.NoError(t, archive.AddFS(os.DirFS(dir)))
	require.NoError(t, archive.Close())
	for _, step := range journal.read() {
		require.NoError(t, json.NewEncoder(&steps).Encode(step))
	}
	require.NoError(t, os.WriteFile(filepath.Join(*to, "store.zip"), store.Bytes(), 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(*to, "steps.jsonl"), steps.Bytes(), 0o644))
}

package names

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestMain(m *testing.M) {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go answerQuery(far)
		return near, nil
	}}
	// Create records servers with host names in the user's state directory.
	state, err := os.MkdirTemp("", "state")
	if err = errors.Join(err, os.Setenv("XDG_STATE_HOME", state)); err != nil {
		panic(err)
	}
	defer os.RemoveAll(state) //nolint:errcheck // The tests have ended.
	m.Run()
}

// failingHosts has the first labels of the names whose lookups fail.
var failingHosts sync.Map

// failLookups makes the name server fail for the host of an address until the test ends.
func failLookups(t *testing.T, address string) {
	label, _, _ := strings.Cut(address, ".")
	failingHosts.Store(label, true)
	t.Cleanup(func() { failingHosts.Delete(label) })
}

// answerQuery is a name server for which every name is 127.0.0.1 (RFC 1035, sections 4.1 and 4.2.2).
func answerQuery(conn net.Conn) {
	defer conn.Close()
	var size uint16
	if binary.Read(conn, binary.BigEndian, &size) != nil {
		return
	}
	query := make([]byte, size)
	if _, err := io.ReadFull(conn, query); err != nil {
		return
	}
	const headerBytes, typeA, serverFailure = 12, 1, 2
	question := query[headerBytes : headerBytes+bytes.IndexByte(query[headerBytes:], 0)+5]
	response := append([]byte{query[0], query[1], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, question...)
	if _, fails := failingHosts.Load(string(question[1 : 1+question[0]])); fails {
		response[3] |= serverFailure
	} else if question[len(question)-3] == typeA {
		response[7] = 1
		response = append(response, 0xc0, headerBytes, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 1)
	}
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}

// at replaces the host of an address.
func at(host, address string) string { return host + address[strings.LastIndexByte(address, ':'):] }

// output collects the lines of a logger.
type output struct {
	mu    sync.Mutex
	lines strings.Builder
}

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.lines.Write(b)
}

func (o *output) await(t *testing.T, text string) {
	t.Helper()
	testcluster.Wait(t, "the log has "+text, func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return strings.Contains(o.lines.String(), text)
	})
}

type cluster = testcluster.Cluster[*oarlock.Node]

func options(t *testing.T, c *cluster, id oarlock.ServerID, address string) oarlock.Options {
	return oarlock.Options{
		Cluster: t.Name(), ID: id, Dir: c.Dir(id), Address: address, Machine: kv.New(), Insecure: true,
		Logger: slog.New(slog.DiscardHandler),
	}
}

type member interface{ Server() *server.Server }

func notes(n member) string { return strings.Join(n.Server().Status().Notes, "\n") }

func awaitNote(t *testing.T, n member, text string) {
	t.Helper()
	testcluster.Wait(t, "a note has "+text, func() bool { return strings.Contains(notes(n), text) })
	require.NotContains(t, strings.Join(n.Server().Status().Troubles, "\n"), text)
}

func awaitNoNote(t *testing.T, n member) {
	t.Helper()
	testcluster.Wait(t, "there is no note", func() bool { return notes(n) == "" })
}

package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// startWithFileLimit starts a member with the given limit on open file descriptors.
func (c *testCluster) startWithFileLimit(id raft.ServerID, files int) {
	c.t.Helper()
	if runtime.GOOS == "windows" {
		c.t.Skip("a process cannot be given a limit of files here")
	}
	script := `ulimit -n "$0" && exec "$1" node "$2" "$3"`
	c.startWith(id, exec.Command("sh", "-c", script, fmt.Sprint(files), binary, c.path, fmt.Sprint(id)))
}

// openIdleClient connects to a server, sends one hello request and keeps the connection open. It returns the server's
// response and a function that closes the connection.
func openIdleClient(t *testing.T, address string) (response wire.ClientResponse, disconnect func(), err error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return response, nil, err
	}
	disconnect = func() { conn.Close() }
	t.Cleanup(disconnect)
	if err := conn.SetDeadline(time.Now().Add(testTimeout)); err != nil {
		return response, disconnect, err
	}
	hello := wire.ClientRequest{ID: 1, Method: wire.MethodHello, Version: wire.ClientVersion}
	if _, err := conn.Write(wire.AppendClientRequest(nil, &hello)); err != nil {
		return response, disconnect, err
	}
	r := wire.NewClientReader(conn, 1<<20, true)
	for {
		raw, err := r.Buffered()
		if err != nil {
			return response, disconnect, err
		}
		if raw != nil {
			response, err = wire.ParseClientResponse(raw)
			return response, disconnect, err
		}
		if err := r.Fill(); err != nil {
			return response, disconnect, err
		}
	}
}

func TestClientsCannotExhaustFileDescriptors(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const files = 160
	c := newTestCluster(t, 3)
	oarlock(t, "init", c.path).succeeds(t)
	for _, m := range c.conf.Members {
		c.startWithFileLimit(m.ID, files)
	}
	restarted := c.followers()[0]
	writer, kept := c.connect(), make(ackedWrites)
	c.write(writer, kept, "before", 1, 0)
	var clients []func()
	for _, m := range c.conf.Members {
		served, refused := 0, 0
		for range files {
			response, disconnect, err := openIdleClient(t, m.Address)
			switch {
			case err == nil && !response.Notification:
				served++
				clients = append(clients, disconnect)
			case err == nil:
				require.ErrorIs(t, response.Err, wire.ErrBusy)
				refused++
			// under a flood, the server closes some connections without a reason
			case !errors.Is(err, syscall.ECONNRESET):
				require.ErrorIs(t, err, io.EOF)
			}
		}
		require.Positive(t, refused, "server %d", m.ID)
		require.Greater(t, served, files/4, "server %d", m.ID)
	}
	c.write(writer, kept, "large", 60, 100<<10) // these writes force the log to open new files

	// A restarted server can still connect to peers whose client connections are all in use.
	c.startWithFileLimit(restarted, files)
	eventually(t, "the server that has started again hears a leader", func() error {
		g, err := c.group(restarted)
		if err == nil && g.Leader == 0 {
			err = errors.New("it knows no leader")
		}
		return err
	})
	for _, disconnect := range clients {
		disconnect()
	}
	c.awaitCaughtUp(restarted, c.leader())
	c.requireKept(writer, kept)
	for id, n := range c.nodes {
		require.NotContains(t, n.log.String(), "too many open files", "server %d", id)
	}
}

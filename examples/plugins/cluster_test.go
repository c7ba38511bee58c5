package plugins

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// counter counts its commands.
type counter struct{ n int }

func (c *counter) Apply(statemachine.Entry) []byte {
	c.n++
	return strconv.AppendInt(nil, int64(c.n), 10)
}

func (c *counter) Query([]byte) ([]byte, error) { return strconv.AppendInt(nil, int64(c.n), 10), nil }

func (c *counter) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(strconv.AppendInt(nil, int64(c.n), 10)), nil
}

func (c *counter) Restore(from io.Reader) error {
	_, err := fmt.Fscan(from, &c.n)
	return err
}

// member is a server together with its snapshot store, which the server does not close.
type member struct {
	*server.Server
	snapshots *persistentlog.Files
}

func (m member) Close() error { return errors.Join(m.Server.Close(), m.snapshots.Close()) }

// openServer starts a server on a journal and a socket in dir.
func openServer(dir string, id raft.ServerID, founders []raft.Member) (m member, err error) {
	log, err := OpenJournal(filepath.Join(dir, fmt.Sprintf("%d.log", id)))
	if err != nil {
		return m, err
	}
	who, err := log.Identity()
	if err != nil {
		return m, err
	}
	snapshotsDir := filepath.Join(dir, fmt.Sprintf("%d.snapshots", id))
	m.snapshots, err = persistentlog.OpenFiles(snapshotsDir, persistentlog.FilesOptions{})
	if err != nil {
		return m, err
	}
	network, err := Sockets(transport.Local{
		Cluster: who.Cluster, Server: id, Store: who.Store, Run: raft.RunID(rand.Uint64()), Address: founders[id-1].Address,
	})
	if err != nil {
		return m, err
	}
	m.Server, err = server.Open(server.Options{
		Log: log, Snapshots: m.snapshots, Transport: network,
		Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: new(counter), Founders: founders},
	})
	return m, err
}

func TestServersWithJournalsAndSocketsKeepTheirStateAfterARestart(t *testing.T) {
	dir, err := os.MkdirTemp("", "") // The path of a Unix socket must be short.
	require.NoError(t, err)
	defer func() { require.NoError(t, os.RemoveAll(dir)) }()
	var founders []raft.Member
	for id := raft.ServerID(1); id <= 3; id++ {
		who := persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: id, Store: raft.StoreID{byte(id)}}
		require.NoError(t, FormatJournal(filepath.Join(dir, fmt.Sprintf("%d.log", id)), who))
		founders = append(founders, raft.Member{ID: id, Address: filepath.Join(dir, fmt.Sprintf("%d.socket", id))})
	}
	for run := 1; run <= 2; run++ {
		servers := map[raft.ServerID]member{}
		for _, m := range founders {
			servers[m.ID], err = openServer(dir, m.ID, founders)
			require.NoError(t, err)
		}
		count, err := servers[1].Query(t.Context(), raft.DefaultGroup, nil) // Query waits for a leader.
		require.NoError(t, err)
		require.Equal(t, strconv.Itoa(run-1), string(count))
		st, _ := servers[1].GroupStatus(raft.DefaultGroup)
		count, err = servers[st.Leader].Propose(t.Context(), raft.DefaultGroup, []byte("one more"))
		require.NoError(t, err)
		require.Equal(t, strconv.Itoa(run), string(count))
		for _, s := range servers {
			require.NoError(t, s.Close())
		}
	}
}

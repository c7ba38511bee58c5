package hashicorp_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	boltv1 "github.com/hashicorp/raft-boltdb"
	boltv2 "github.com/hashicorp/raft-boltdb/v2"
	"github.com/stretchr/testify/require"
)

type boltStore interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// The ways in which a store can be written.
const (
	storeV1 = iota
	storeV2
	storeV2NewTimes
	storeKinds
)

func openStore(t *testing.T, path string, kind int) (store boltStore) {
	var err error
	if kind == storeV1 {
		store, err = boltv1.New(boltv1.Options{Path: path, NoSync: true})
	} else {
		store, err = boltv2.New(boltv2.Options{Path: path, NoSync: true, MsgpackUseNewTimeFormat: kind == storeV2NewTimes})
	}
	require.NoError(t, err)
	return store
}

var oldIDs = []raft.ServerID{"node-a", "node-b", "node-c"}

func oldConfiguration() (c raft.Configuration) {
	for _, id := range oldIDs {
		c.Servers = append(c.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	return c
}

// oldServer is a server of hashicorp/raft, with real files and a network in memory.
type oldServer struct {
	*raft.Raft
	id        raft.ServerID
	kind      int
	store     boltStore
	transport *raft.InmemTransport
	journal   *journal
}

// strictTransport never reports a commit index beyond the entries of a request. A follower of the old library commits up
// to the end of its own log, so it could otherwise execute an obsolete tail, and its state would be no oracle.
type strictTransport struct{ *raft.InmemTransport }

func (s strictTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse,
) error {
	limited := *request
	limited.LeaderCommitIndex = min(request.LeaderCommitIndex, request.PrevLogEntry+uint64(len(request.Entries)))
	return s.InmemTransport.AppendEntries(id, to, &limited, response)
}

func (strictTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

type oldCluster struct {
	t            *testing.T
	dirs         map[raft.ServerID]string
	servers      []*oldServer
	trailingLogs uint64
	commands     int
	acknowledged []string
}

// newOldCluster starts three servers, one with each kind of store.
func newOldCluster(t *testing.T, trailingLogs uint64) *oldCluster {
	c := &oldCluster{t: t, dirs: map[raft.ServerID]string{}, trailingLogs: trailingLogs}
	for kind, id := range oldIDs {
		c.dirs[id] = t.TempDir()
		s := &oldServer{id: id, kind: kind}
		c.servers = append(c.servers, s)
		c.start(s)
	}
	t.Cleanup(c.stopAll)
	require.NoError(t, c.servers[0].BootstrapCluster(oldConfiguration()).Error())
	return c
}

func (c *oldCluster) start(s *oldServer) {
	settings := raft.DefaultConfig()
	settings.LocalID, settings.Logger, settings.TrailingLogs = s.id, hclog.NewNullLogger(), c.trailingLogs
	settings.HeartbeatTimeout, settings.ElectionTimeout, settings.LeaderLeaseTimeout = 100*time.Millisecond, 100*time.Millisecond, 100*time.Millisecond
	settings.CommitTimeout = 5 * time.Millisecond
	snapshots, err := raft.NewFileSnapshotStore(c.dirs[s.id], 2, io.Discard)
	require.NoError(c.t, err)
	s.store, s.journal = openStore(c.t, filepath.Join(c.dirs[s.id], "raft.db"), s.kind), newJournal()
	_, s.transport = raft.NewInmemTransport(raft.ServerAddress(s.id))
	s.Raft, err = raft.NewRaft(settings, s.journal, s.store, s.store, snapshots, strictTransport{s.transport})
	require.NoError(c.t, err)
	c.heal()
}

func (c *oldCluster) stop(s *oldServer) {
	if s.Raft != nil {
		c.isolate(s)
		require.NoError(c.t, s.Shutdown().Error())
		require.NoError(c.t, s.store.Close())
		s.Raft = nil
	}
}

func (c *oldCluster) stopAll() {
	for _, s := range c.servers {
		c.stop(s)
	}
}

func (c *oldCluster) heal() {
	for _, a := range c.servers {
		for _, b := range c.servers {
			if a != b && a.Raft != nil && b.Raft != nil {
				a.transport.Connect(b.transport.LocalAddr(), b.transport)
			}
		}
	}
}

func (c *oldCluster) isolate(s *oldServer) {
	s.transport.DisconnectAll()
	for _, other := range c.servers {
		other.transport.Disconnect(s.transport.LocalAddr())
	}
}

// propose passes a new command to a server.
func (c *oldCluster) propose(s *oldServer) (string, raft.ApplyFuture) {
	c.commands++
	command := fmt.Sprintf("key%d=%d", c.commands%97, c.commands)
	return command, s.Apply([]byte(command), 0)
}

// write proposes commands until n more are acknowledged, and returns the server that has acknowledged the last.
func (c *oldCluster) write(n int) (leader *oldServer) {
	want := len(c.acknowledged) + n
	require.Eventually(c.t, func() bool {
		for _, s := range c.servers {
			for s.Raft != nil && s.State() == raft.Leader && len(c.acknowledged) < want {
				command, future := c.propose(s)
				if future.Error() != nil {
					break
				}
				c.acknowledged, leader = append(c.acknowledged, command), s
			}
		}
		return len(c.acknowledged) == want
	}, time.Minute, 5*time.Millisecond)
	return leader
}

// catchUp connects all servers and waits until each executes new commands. A server with obsolete entries after a
// received snapshot accepts no entries until it gets a snapshot that covers those.
func (c *oldCluster) catchUp() {
	c.heal()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		leader := c.write(5)
		index := leader.AppliedIndex()
		for range 20 {
			if !slices.ContainsFunc(c.servers, func(s *oldServer) bool { return s.AppliedIndex() < index || s.LastIndex() > leader.LastIndex() }) {
				return
			}
			<-time.After(5 * time.Millisecond)
		}
		_ = leader.Snapshot().Error() // The next round tries again.
	}
	c.t.Fatal("the old cluster does not recover")
}

// fingerprint describes all names, times and contents in the directories.
func fingerprint(t *testing.T, dirs map[raft.ServerID]string) map[string]string {
	found := map[string]string{}
	for _, dir := range dirs {
		require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
			var content []byte
			if err == nil && !info.IsDir() {
				content, err = os.ReadFile(path)
			}
			if err == nil {
				found[path] = fmt.Sprintf("%v %v %x", info.ModTime(), info.Mode(), sha256.Sum256(content))
			}
			return err
		}))
	}
	return found
}

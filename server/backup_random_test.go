package server_test

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

var backupSeeds = flag.Uint64("backup-seeds", 4, "number of seeds of the randomized tests of backups")

// newBackupClient returns a client of the servers that are running now.
func newBackupClient(c *cluster) *client.Client {
	servers := make(map[string]*server.Server)
	var o client.Options
	for _, m := range c.members {
		if m.server != nil {
			servers[memnet.Address(m.id)], o.Servers = m.server, append(o.Servers, memnet.Address(m.id))
		}
	}
	o.Dial = func(_ context.Context, address string) (net.Conn, error) {
		if servers[address] == nil {
			return nil, net.ErrClosed
		}
		near, far := net.Pipe()
		go servers[address].ServeConn(far)
		return near, nil
	}
	cl, err := client.New(o)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, cl.Close()) })
	return cl
}

// laggingLog is a log whose saves take a settable time.
type laggingLog struct {
	persistentlog.PersistentLog
	lag *atomic.Int64
}

func (l laggingLog) Save(updates []persistentlog.Update) error {
	time.Sleep(time.Duration(l.lag.Load()))
	return l.PersistentLog.Save(updates)
}

// backupRun takes backups between faults, and keeps what is needed to judge them.
type backupRun struct {
	*cluster
	random       *rand.Rand
	lags         [4]atomic.Int64 // by server id
	written      int
	acknowledged string // the latest acknowledged command
	running      sync.WaitGroup
	backups      []*attemptedBackup
}

type attemptedBackup struct {
	mustHave string
	file     bytes.Buffer
	info     backup.Info
	err      error
}

func (r *backupRun) write(count int) {
	for range count {
		r.written++
		r.acknowledged = fmt.Sprintf("write-%d.", r.written)
		r.propose(r.acknowledged)
	}
}

// startBackup starts a backup from one server, which runs while the next faults happen.
func (r *backupRun) startBackup(from *member, history bool) {
	b, cl := &attemptedBackup{mustHave: r.acknowledged}, newBackupClient(r.cluster)
	o := client.BackupOptions{Server: from.id, History: history, FullSpeed: r.random.IntN(2) == 0}
	r.backups = append(r.backups, b)
	r.running.Go(func() { b.info, b.err = cl.Backup(r.t.Context(), &b.file, o) })
}

// deposeLeader lets the leader save entries that are never committed. It returns to the group with a slow disk.
func (r *backupRun) deposeLeader() {
	old := r.leader()
	others := r.others(old)
	r.net.Partition([]raft.ServerID{old.id}, []raft.ServerID{others[0].id, others[1].id})
	for range 1 + r.random.IntN(20) {
		old.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("discarded")}, make(resultChannel, 1))
	}
	r.write(1 + r.random.IntN(3))
	r.lags[old.id].Store(r.random.Int64N(int64(3 * time.Second)))
	r.net.Heal()
	commit := r.leader().status().Commit
	for k := 0; k < 200 && old.status().Applied < commit; k++ {
		time.Sleep(20 * time.Millisecond)
	}
	r.startBackup(old, true)
	time.Sleep(time.Duration(r.random.Int64N(int64(4 * time.Second))))
	r.lags[old.id].Store(0)
	time.Sleep(3 * time.Second) // the slow save ends
}

func (r *backupRun) step() {
	m := r.members[r.random.IntN(3)]
	switch r.random.IntN(6) {
	case 0, 1:
		r.deposeLeader()
	case 2:
		require.NoError(r.t, m.server.TakeSnapshot(r.t.Context(), group))
	case 3:
		m.crash(r.random.Uint64())
		r.write(2)
		m.start()
		r.startBackup(m, r.random.IntN(2) == 0)
		r.awaitSameState()
	default:
		r.startBackup(m, r.random.IntN(2) == 0)
		r.write(r.random.IntN(4))
	}
}

func TestRandomBackupsHoldExactlyWhatWasCommitted(t *testing.T) {
	slowtest.Mark(t)
	good, all := 0, 0
	for seed := range *backupSeeds {
		inBubble(t, func(t *testing.T) {
			r := &backupRun{random: rand.New(rand.NewPCG(seed, 65))}
			r.cluster = newCluster(t, 3)
			r.options = func(o *server.Options) {
				identity, err := o.Log.Identity()
				require.NoError(t, err)
				o.Log = laggingLog{o.Log, &r.lags[identity.Server]}
			}
			r.start()
			r.write(1)
			r.awaitSameState()
			for range 12 {
				r.step()
			}
			r.running.Wait()
			committed := strings.Split(r.awaitSameState(), "\n")
			for _, b := range r.backups {
				all++
				if b.err != nil {
					t.Logf("seed %d: %v", seed, b.err)
					continue
				}
				good++
				restored := new(ledger)
				_, err := server.Replay(bytes.NewReader(b.file.Bytes()), b.info.Last, restored, io.Discard)
				require.NoError(t, err, "seed %d", seed)
				var want []string
				for _, entry := range committed {
					var index raft.Index
					if _, err := fmt.Sscan(entry, &index); err != nil || index <= b.info.Last {
						want = append(want, entry)
					}
				}
				require.Equal(t, strings.Join(want, "\n"), restored.dump(), "seed %d", seed)
				require.Contains(t, restored.dump(), b.mustHave, "seed %d", seed)
			}
		})
	}
	require.Greater(t, good, all/2, "too few backups succeeded to show anything")
}

func TestEveryServerLearnsAndKeepsTheLastGoodBackup(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *backupSeeds {
		inBubble(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 65))
			c := newCluster(t, 3).start()
			var want time.Time
			var taken []backup.Info
			requireEverywhere := func() {
				for _, m := range c.members {
					require.Equal(t, want, m.status().LastBackup, "seed %d, server %d", seed, m.id)
				}
			}
			for range 3 {
				c.propose("a")
				began := time.Now()
				info, err := newBackupClient(c).Backup(t.Context(), io.Discard, client.BackupOptions{})
				require.NoError(t, err)
				require.False(t, info.Taken.Before(began))
				taken = append(taken, info)
				c.awaitSameState()
				time.Sleep(time.Second)
			}
			requireEverywhere() // a backup that nobody has stored does not count
			for _, k := range random.Perm(len(taken)) {
				down := c.members[random.IntN(3)]
				down.stop()
				require.NoError(t, newBackupClient(c).RecordBackup(t.Context(), taken[k]))
				if taken[k].Taken.After(want) {
					want = taken[k].Taken
				}
				down.start()
				time.Sleep(25 * time.Second)
				requireEverywhere()
			}
			cl, foreign, future := newBackupClient(c), taken[0], taken[0]
			foreign.Cluster[0]++
			future.Last += 1000
			require.ErrorIs(t, cl.RecordBackup(t.Context(), foreign), client.ErrCluster)
			require.ErrorIs(t, cl.RecordBackup(t.Context(), future), client.ErrBackup)
			status, err := cl.Status(t.Context())
			require.NoError(t, err)
			require.Equal(t, want, status.Groups[0].LastBackup)
			for _, m := range c.members {
				m.crash(seed)
			}
			c.start()
			requireEverywhere()
		})
	}
}

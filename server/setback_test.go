package server_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// operator returns a client of the servers that run now. wrap may change its connections.
func (c *cluster) operator(wrap ...func(net.Conn) net.Conn) *client.Client {
	servers := make(map[string]*server.Server)
	var o client.Options
	for _, m := range c.members {
		servers[memnet.Address(m.id)], o.Servers = m.server, append(o.Servers, memnet.Address(m.id))
	}
	o.Dial = func(_ context.Context, address string) (net.Conn, error) {
		if servers[address] == nil {
			return nil, errors.New("it is down")
		}
		near, far := net.Pipe()
		go servers[address].ServeConn(far)
		for _, w := range wrap {
			near = w(near)
		}
		return near, nil
	}
	cl, err := client.New(o)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, cl.Close()) })
	return cl
}

func stateOf(t *testing.T, taken []byte) (backup.Info, io.Reader) {
	r, err := backup.NewReader(bytes.NewReader(taken))
	require.NoError(t, err)
	return r.Info(), r
}

// setBack calls during after each part.
func (c *cluster) setBack(taken []byte, during func()) (raft.Index, error) {
	info, state := stateOf(c.t, taken)
	return c.operator().SetBack(c.t.Context(), info, state, client.SetBackOptions{Progress: func(_, _ int64) { during() }})
}

func (m *member) step(s wire.SetBack) (result uint64, err error) {
	raw, err := outcomeOf(func(done server.Completion) {
		m.server.Submit(server.Proposal{Group: group, Kind: raft.KindSetBack, Command: wire.AppendSetBack(nil, s)}, done)
	})
	if err == nil {
		err = wire.DecodeClientValue(raw, &result)
	}
	return result, err
}

func smallParts(c *cluster) { c.options = func(o *server.Options) { o.CommandBytesMax = 256 } }

// mistaken returns a backup of several parts, and its state. One more command follows it.
func (c *cluster) mistaken() (taken []byte, want string) {
	for range 3 {
		c.propose(strings.Repeat("k", 200))
	}
	taken, want = c.leader().backup(false), c.agree()
	c.propose("mistake")
	return taken, want
}

func TestSetBackReplacesTheStateEverywhereAndEndsSessions(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind, smallParts).start()
		session, err := c.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		taken, want := c.mistaken()
		index, err := c.setBack(taken, func() {
			c.propose("during the upload")
			require.ErrorContains(t, c.leader().server.TakeSnapshot(t.Context(), group), "being rolled back")
			require.NoError(t, c.leader().server.TransferLeadership(t.Context(), group, 0))
		})
		require.NoError(t, err)
		require.Equal(t, want, c.agree())
		require.Equal(t, "4", c.propose("after"))
		want += fmt.Sprintf("\n%d after", index+1)
		require.Equal(t, want, c.agree())
		for _, m := range c.members {
			m.crash(1)
			m.start()
		}
		_, err = c.leader().server.ProposeIn(t.Context(), in(session, 1, 1, "in the old session"))
		require.ErrorIs(t, err, server.ErrSessionExpired)
		joined := c.join(4, raft.StoreID{4})
		_, err = c.operator().ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{
			{Kind: raft.ChangeAddVoter, Member: raft.Member{ID: joined.id, Store: raft.StoreID{4}, Address: memnet.Address(4)}},
		}})
		require.NoError(t, err)
		require.Equal(t, want, c.agree())
	})
}

func TestTimersOfABackupExpireAfterTheSetBack(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind).start()
		c.propose(fmt.Sprint("due ", int64(time.Minute)))
		taken, _ := c.mistaken()
		time.Sleep(2 * time.Minute)
		index, err := c.setBack(taken, func() {})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Contains(t, machineOf(c.leader().machine).expiries(), fmt.Sprint(index+1))
	})
}

// cutAtFinish loses the connection after it has sent the step finish.
type cutAtFinish struct {
	net.Conn
	then func() bool
}

func (c cutAtFinish) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if r, _, _ := wire.ParseClientRequest(p); r.Method == wire.MethodSetBack {
		if s, _ := wire.DecodeSetBack(r.Body); s.Op == wire.SetBackFinish && c.then() {
			return n, c.Close()
		}
	}
	return n, err
}

func TestSetBackWhoseAnswerIsLostHappensOnce(t *testing.T) {
	for _, givesUp := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 3).start()
			taken, _ := c.mistaken()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var cut atomic.Bool
			once := func() bool {
				if cut.Swap(true) {
					return false
				}
				time.Sleep(time.Second)
				require.Equal(t, "4", c.propose("between the attempts"))
				if c.leader().crash(0); givesUp {
					cancel()
				}
				return true
			}
			info, state := stateOf(t, taken)
			cl := c.operator(func(k net.Conn) net.Conn { return cutAtFinish{k, once} })
			if _, err := cl.SetBack(ctx, info, state, client.SetBackOptions{}); givesUp {
				require.ErrorIs(t, err, client.ErrUnknown)
			} else {
				require.NoError(t, err)
			}
			require.Equal(t, "5", c.propose("after"))
		})
	}
}

// alien writes snapshots on which a ledger panics, after it has dropped its state.
type alien struct{ ledger }

func (*alien) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded([]byte("not a ledger's state")), nil
}

func TestBackupThatCannotBeRestoredStopsOneFollowerUntilItsRestart(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind).start()
		taken, _ := c.mistaken()
		want := c.agree()
		info, _ := stateOf(t, taken)
		var state bytes.Buffer
		info, err := server.Replay(bytes.NewReader(taken), info.Last, new(alien), &state)
		require.NoError(t, err)
		for _, text := range []string{"the trial restore on server", "is unreachable"} {
			_, err = c.operator().SetBack(t.Context(), info, bytes.NewReader(state.Bytes()), client.SetBackOptions{})
			require.ErrorContains(t, err, text)
			require.NotErrorIs(t, err, client.ErrUnknown)
		}
		stopped := 0
		for _, m := range c.members {
			if m.server.Err() != nil {
				require.ErrorContains(t, m.server.Err(), "start this server again")
				stopped++
				m.crash(0)
				m.start()
			}
		}
		require.Equal(t, 1, stopped)
		require.Equal(t, want, c.agree())
		require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group), "the upload was cancelled")
	})
}

func TestSetBackRefusesWhatDoesNotFit(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, smallParts).start()
		taken, _ := c.mistaken()
		want := c.agree()
		for text, change := range map[string]func(*backup.Info){
			`application "other"`: func(i *backup.Info) { i.Application = "other" },
			"--other-cluster":     func(i *backup.Info) { i.Cluster[3]++ },
			"belongs to group 2":  func(i *backup.Info) { i.Snapshot.Group = 2 },
			"has log entries":     func(i *backup.Info) { i.Last++ },
			"(entry 900,":         func(i *backup.Info) { i.Snapshot.Index, i.Last = 900, 900 },
			"term 90,":            func(i *backup.Info) { i.Snapshot.Term = 90 },
			"9h0m0s) is ahead":    func(i *backup.Info) { i.Snapshot.Time = int64(9 * time.Hour) },
			"backup's metadata":   func(i *backup.Info) { i.Snapshot.Term-- },
			"with checksum":       func(i *backup.Info) { i.Snapshot.Checksum++ },
			"reading the state":   func(i *backup.Info) { i.Snapshot.Size++ },
		} {
			info, state := stateOf(t, taken)
			change(&info)
			_, err := c.operator().SetBack(t.Context(), info, state, client.SetBackOptions{})
			require.ErrorIs(t, err, client.ErrSetBack)
			require.ErrorContains(t, err, text)
			require.Equal(t, want, c.agree())
		}
	})
}

// olderVersion does not report which entries it executes.
type olderVersion struct{ transport.Transport }

func (o olderVersion) Send(messages []raft.Message) {
	for i := range messages {
		messages[i].KindMax = 0
	}
	o.Transport.Send(messages)
}

func TestNoStepIsAppendedWhileALearnerRunsAnOlderVersion(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		taken, _ := c.mistaken()
		c.options = func(o *server.Options) { o.Transport = olderVersion{o.Transport} }
		c.join(2, raft.StoreID{2})
		at, err := c.operator().ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{
			{Kind: raft.ChangeAddLearner, Member: raft.Member{ID: 2, Store: raft.StoreID{2}, Address: memnet.Address(2)}},
		}})
		require.NoError(t, err)
		_, err = c.setBack(taken, func() {})
		require.ErrorContains(t, err, "server 2 has not reported that it supports set-back entries")
		for op := range wire.SetBackTry + 2 {
			for upload := range uint64(2) {
				_, err = c.leader().step(wire.SetBack{Op: op, Upload: upload, Data: []byte{0x80}})
				require.Error(t, err, op)
			}
		}
		c.propose("next")
		require.Contains(t, c.agree(), fmt.Sprintf("\n%d next", at.Index+1))
	})
}

func TestUploadNeedsATrialAndEndsWithoutItsClient(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind).start()
		taken, want := c.mistaken()
		m := c.leader()
		id, err := m.step(wire.SetBack{Op: wire.SetBackBegin, Hash: 7, Data: []byte{0x80}})
		require.NoError(t, err)
		_, err = m.step(wire.SetBack{Op: wire.SetBackPart, Upload: id, Data: []byte("junk")})
		require.NoError(t, err)
		_, err = m.step(wire.SetBack{Op: wire.SetBackFinish, Upload: id})
		require.ErrorContains(t, err, "no server has verified it with a trial restore")
		m.crash(0)
		m.start()
		_, err = c.leader().step(wire.SetBack{Op: wire.SetBackBegin, Hash: 8, Data: []byte{0x80}})
		require.ErrorContains(t, err, "another rollback is in progress")
		time.Sleep(wire.UploadIdle + time.Second)
		_, err = c.setBack(taken, func() { time.Sleep(2 * wire.UploadIdle) })
		require.NoError(t, err, "a client that is only slow keeps its upload")
		require.Equal(t, want, c.agree())
	})
}

func TestHistoryAndRecoveryReachAcrossASetBack(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		disks := map[raft.ServerID]*room{}
		c := newCluster(t, 1, kind, smallParts, onDisks(disks)).start()
		taken, want := c.mistaken()
		before, m := c.agree(), c.leader()
		index, err := c.setBack(taken, func() { disks[1].refuse(errors.New("no snapshot, so that a recovery needs the log")) })
		require.NoError(t, err)
		var salvaged bytes.Buffer
		_, err = server.Salvage(m.log, m.files, group, &salvaged)
		require.NoError(t, err)
		for _, history := range [][]byte{m.backup(true), salvaged.Bytes()} {
			for until, want := range map[raft.Index]string{index - 2: before, index: want} {
				again := restored(t, history, until, kind)
				require.Equal(t, want, again.agree())
				require.NoError(t, again.leader().server.TakeSnapshot(t.Context(), group), "no upload stays open")
				spare := c.machine(new(member))
				_, err = server.Replay(bytes.NewReader(history), until, spare, io.Discard)
				require.NoError(t, err)
				require.Equal(t, want, machineOf(spare).all())
			}
		}
	})
}

func TestFullDiskRefusesPartsAndTakesTheCancel(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*room{}
		c := newCluster(t, 1, smallParts, onDisks(disks)).start()
		taken, _ := c.mistaken()
		_, err := c.setBack(taken, func() { disks[1].set(fullDisk) })
		require.ErrorIs(t, err, client.ErrDiskFull)
		require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group), "the upload was cancelled")
	})
}

func TestSetBackDoesNotBeginWithoutDiskSpaceForIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*room{}
		c := newCluster(t, 1, onDisks(disks)).start()
		taken, _ := c.mistaken()
		disks[1].set(persistentlog.RoomState{Path: "/data", Free: 100})
		_, err := c.setBack(taken, func() { t.Error("a part was sent") })
		require.ErrorContains(t, err, "/data has only 100 bytes available: free disk space first")
	})
}

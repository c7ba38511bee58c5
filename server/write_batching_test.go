package server_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// fixedDelayLog takes a millisecond of virtual time for each save.
type fixedDelayLog struct{ persistentlog.PersistentLog }

func (l fixedDelayLog) Save(updates []persistentlog.Update) error {
	time.Sleep(time.Millisecond)
	return l.PersistentLog.Save(updates)
}

// successCounter counts the calls that succeed.
type successCounter struct{ atomic.Int32 }

func (s *successCounter) Complete(_ []byte, err error) {
	if err == nil {
		s.Add(1)
	}
}

func TestCommandWaitsForThePreviousBatchOnlyIfTheDiskIsTheBottleneck(t *testing.T) {
	for name, trial := range map[string]struct {
		delay time.Duration
		bytes int
		waits bool
	}{
		"near servers":    {200 * time.Microsecond, 8, true},
		"distant servers": {5 * time.Millisecond, 8, false},
		"large commands":  {200 * time.Microsecond, 256 << 10, false},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, func(c *cluster) {
					c.options = func(o *server.Options) {
						o.Log = fixedDelayLog{o.Log}
						o.Group.SnapshotKeepBytes = 1 << 30 // the leader then adds no anchors between these commands
					}
				}).start()
				require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: trial.delay, DelayMax: trial.delay}))
				leader := c.leader()
				p := server.Proposal{Group: group, Kind: raft.KindCommand, Command: make([]byte, trial.bytes)}
				for range 20 {
					_, err := leader.server.ProposeIn(t.Context(), p)
					require.NoError(t, err)
				}
				last := func() raft.Index {
					synctest.Wait()
					s, _ := leader.server.GroupStatus(group)
					return s.Next
				}
				before := last()

				var done successCounter
				c.isolate(leader)
				leader.server.Submit(p, &done)
				time.Sleep(1500 * time.Microsecond) // only the leader has saved the first command
				leader.server.Submit(p, &done)
				require.Equal(t, trial.waits, last() == before+1)

				time.Sleep(110 * time.Millisecond)
				require.Equal(t, before+2, last(), "a heartbeat ends the wait")
				c.net.Heal()
				time.Sleep(time.Second)
				require.EqualValues(t, 2, done.Load())
			})
		})
	}
}

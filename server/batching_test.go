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

// steadyLog takes a millisecond of virtual time for each save.
type steadyLog struct{ persistentlog.PersistentLog }

func (l steadyLog) Save(updates []persistentlog.Update) error {
	time.Sleep(time.Millisecond)
	return l.PersistentLog.Save(updates)
}

// successes counts the calls that got a result.
type successes struct{ atomic.Int32 }

func (s *successes) Complete(_ []byte, err error) {
	if err == nil {
		s.Add(1)
	}
}

func TestCommandWaitsForTheBatchBeforeItOnlyIfTheDiskIsWhatCosts(t *testing.T) {
	for name, trial := range map[string]struct {
		delay time.Duration
		bytes int
		waits bool
	}{
		"near servers":    {200 * time.Microsecond, 8, true},
		"distant servers": {5 * time.Millisecond, 8, false},
		"large commands":  {200 * time.Microsecond, 64 << 10, false},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, func(c *cluster) {
					c.options = func(o *server.Options) { o.Log = steadyLog{o.Log} }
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

				var done successes
				c.apart(leader)
				leader.server.Submit(p, &done)
				time.Sleep(1500 * time.Microsecond) // the leader has saved it, and nobody else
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

package server_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func withSmallLimits(c *cluster) {
	c.options = func(o *server.Options) {
		o.CommandBytesMax, o.BlockBytesMax, o.FrameBytesMax, o.InflightBytesMax = 1000, 10_000, 20_000, 30_000
		o.InboxBytesMax, o.UncommittedBytesMax, o.UnappliedBytesMax = 40_000, 40_000, 40_000
		o.InboxServerBytesMax, o.UncommittedServerBytesMax, o.UnappliedServerBytesMax = 50_000, 50_000, 50_000
		o.TailBytesMax = 10_000
	}
}

// submitMany submits n proposals of 1,000 bytes. It returns the number that were refused with ErrBusy, and a channel
// for the outcomes of the others.
func submitMany(s *server.Server, n int) (busy int, rest chan error) {
	rest = make(chan error, n)
	refused := make(chan error, n)
	for range n {
		s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: make([]byte, 1000)}, completion(func(_ []byte, err error) {
			if errors.Is(err, server.ErrBusy) {
				refused <- err
				return
			}
			rest <- err
		}))
	}
	time.Sleep(100 * time.Millisecond)
	return len(refused), rest
}

func TestSlowMachineCausesErrBusyAndLosesNoAcceptedCommand(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSmallLimits).start()
		s := c.leader().server
		l := ledgerOf(c.members[0].machine)
		l.hold, l.holding = make(chan struct{}), make(chan struct{}, 1)
		held := make(chan error, 1)
		s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("hold")}, completion(func(_ []byte, err error) { held <- err }))
		<-l.holding
		busy, taken := 0, 0
		var rests []chan error
		for range 20 {
			b, rest := submitMany(s, 20)
			busy += b
			taken += 20 - b
			rests = append(rests, rest)
			st := s.Status()
			require.LessOrEqual(t, st.Unapplied.Bytes, int64(60_000))
			require.LessOrEqual(t, st.Inbox.BytesPeak, int64(50_000))
		}
		require.Positive(t, busy)
		st, _ := s.GroupStatus(group)
		require.Positive(t, st.Unapplied.Refused+st.Inbox.Refused+st.Uncommitted.Refused)
		close(l.hold)
		require.NoError(t, <-held)
		for k := 0; k < taken; {
			for _, rest := range rests {
				for len(rest) > 0 {
					require.NoError(t, <-rest)
					k++
				}
			}
			time.Sleep(10 * time.Millisecond)
		}
		_, err := s.Propose(t.Context(), group, []byte("again"))
		require.NoError(t, err)
		require.Len(t, l.commands(), taken+2)
		time.Sleep(time.Second)
		require.Zero(t, s.Status().Unapplied.Bytes)
		require.Zero(t, s.Status().Uncommitted.Bytes)
		require.Zero(t, s.Status().Inbox.Bytes)
	})
}

func TestLeaderWithoutAQuorumRespectsTheUncommittedLimit(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSmallLimits).start()
		leader := c.leader()
		for _, m := range c.others(leader) {
			m.stop()
		}
		busy, rest := submitMany(leader.server, 200)
		require.Positive(t, busy)
		const estimateError = 4 << 10 // The Node estimates the size of a range of entries (raft/size_index.go).
		require.LessOrEqual(t, leader.server.Status().Uncommitted.Bytes, int64(40_000+estimateError))
		time.Sleep(5 * time.Second)
		for range 200 - busy {
			err := <-rest
			if !errors.Is(err, server.ErrUnknown) && !errors.Is(err, server.ErrBusy) {
				t.Fatalf("%v", err)
			}
		}
		synctest.Wait() // a caller has its result before the replica releases the bytes
		require.Zero(t, leader.server.Status().Uncommitted.Bytes)
	})
}

func TestTimedOutProposalIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		for _, m := range c.others(leader) {
			m.stop()
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		_, err := leader.server.Propose(ctx, group, []byte("x"))
		require.ErrorIs(t, err, server.ErrUnknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestErrorNamesBothConflictingOptions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) { o.BlockBytesMax, o.FrameBytesMax = 9<<20, 8<<20 }
		})
		err := c.members[0].open()
		require.ErrorContains(t, err, "BlockBytesMax")
		require.ErrorContains(t, err, "FrameBytesMax")
		c.members[0].server = nil
		require.NoError(t, c.members[0].files.Close())
	})
}

// outcomeCounter counts successful and failed calls.
type outcomeCounter struct {
	mu           sync.Mutex
	done, failed int
	err          error // the latest error
}

func (o *outcomeCounter) Complete(_ []byte, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if err == nil {
		o.done++
		return
	}
	o.failed++
	o.err = err
}

// All proposals can arrive in a single turn during a transfer, while the uncommitted bytes are still zero.
func TestParkedProposalsRespectTheUncommittedLimit(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const most = 40_000
		c := newCluster(t, 3, withSmallLimits, func(c *cluster) {
			limits := c.options
			c.options = func(o *server.Options) {
				limits(o)
				o.InboxBytesMax, o.InboxServerBytesMax = 1<<20, 1<<20
			}
		}).start()
		leader := c.leader()
		c.propose("first")
		to := c.others(leader)[0]
		c.net.Partition([]raft.ServerID{to.id}, []raft.ServerID{leader.id, c.others(leader)[1].id})
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := leader.server.TransferLeadership(t.Context(), group, to.id); err == nil {
				t.Error("leadership was transferred to a server that is cut off")
			}
		})
		time.Sleep(time.Millisecond)
		var got outcomeCounter
		batch := make([]server.Submission, 200)
		for i := range batch {
			batch[i] = server.Submission{Proposal: server.Proposal{Group: group, Kind: raft.KindCommand, Command: make([]byte, 900)}, Done: &got}
		}
		leader.server.SubmitBatch(batch)
		time.Sleep(time.Millisecond)
		st, _ := leader.server.GroupStatus(group)
		require.Positive(t, st.Uncommitted.Bytes)
		require.LessOrEqual(t, st.Uncommitted.BytesPeak, int64(most))
		wg.Wait()
		time.Sleep(time.Second)
		got.mu.Lock()
		defer got.mu.Unlock()
		require.Positive(t, got.done)
		require.Equal(t, len(batch), got.done+got.failed)
		require.ErrorIs(t, got.err, server.ErrBusy)
	})
}

// sizeRecordingLog records the largest save and the largest block.
type sizeRecordingLog struct {
	persistentlog.PersistentLog
	mu                        sync.Mutex
	largestSave, largestBlock int // the largest sizes so far
	gate                      chan struct{}
}

func (s *sizeRecordingLog) Save(updates []persistentlog.Update) error {
	call := 0
	s.mu.Lock()
	for _, u := range updates {
		for _, b := range u.Blocks {
			call += b.Size()
			s.largestBlock = max(s.largestBlock, b.Size())
		}
	}
	s.largestSave = max(s.largestSave, call)
	gate := s.gate
	s.mu.Unlock()
	if gate != nil && call > 0 {
		<-gate
	}
	return s.PersistentLog.Save(updates)
}

// A log's memory use grows with its largest block and its largest save. So a backlog behind a blocked disk must still
// be saved in small pieces, on the leader and on followers.
func TestBlocksAndSavesStaySmallUnderABacklog(t *testing.T) {
	slowtest.Mark(t)
	const size, n, blockBytesMax = 64 << 10, 300, 256<<10 + 64<<10
	inBubble(t, func(t *testing.T) {
		var all []*sizeRecordingLog
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) {
				s := &sizeRecordingLog{PersistentLog: o.Log}
				o.Log, all = s, append(all, s)
			}
		}).start()
		leader := c.leader()
		gate := make(chan struct{})
		for _, s := range all {
			s.mu.Lock()
			s.gate = gate
			s.mu.Unlock()
		}
		answers := make(chan error, n)
		for range n {
			leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: make([]byte, size)},
				completion(func(_ []byte, err error) { answers <- err }))
		}
		synctest.Wait()
		close(gate)
		for range n {
			require.NoError(t, <-answers)
		}
		c.awaitSameState()
		for k, s := range all {
			s.mu.Lock()
			require.LessOrEqual(t, s.largestSave, persistentlog.SaveBytesMax, "server %d", k+1)
			require.LessOrEqual(t, s.largestBlock, blockBytesMax, "server %d", k+1)
			require.Greater(t, s.largestSave, persistentlog.SaveBytesMax/2, "server %d: nothing has piled up", k+1)
			s.mu.Unlock()
		}
	})
}

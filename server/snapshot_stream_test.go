package server_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// streamingLedger is a syncingLedger that streams. Its snapshots begin with padding, so that a stream has many chunks.
type streamingLedger struct {
	syncingLedger
	test *streamTest
}

const streamPaddingBytes = 400 << 10

func (v *streamingLedger) StreamingMachine() statemachine.StateMachine { return v }

func (v *streamingLedger) ConcurrentQuery() {}

func (v *streamingLedger) Snapshot() (statemachine.Snapshot, error) {
	image, err := v.ledger.Snapshot()
	if err != nil {
		return nil, err
	}
	v.test.openSnapshots.Add(1)
	return paddedImage{image, v.test}, nil
}

type paddedImage struct {
	statemachine.Snapshot
	test *streamTest
}

func (i paddedImage) WriteTo(w io.Writer) (int64, error) {
	if _, err := w.Write(make([]byte, streamPaddingBytes)); err != nil {
		return 0, err
	}
	return i.Snapshot.WriteTo(w)
}

func (i paddedImage) Close() error {
	i.test.openSnapshots.Add(-1)
	return nil
}

func (v *streamingLedger) RestoreDurable(r io.Reader, index uint64, records []statemachine.Record) error {
	whole, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if err := v.durableLedger.RestoreDurable(bytes.NewReader(whole[streamPaddingBytes:]), index, records); err != nil {
		return err
	}
	if switched := v.test.switched.Load(); switched != nil {
		return (*switched)()
	}
	return nil
}

// embeddingLedger inherits StreamingMachine.
type embeddingLedger struct{ *streamingLedger }

// streamTest is a cluster of three in which the server behind is down, and needs a snapshot.
type streamTest struct {
	*cluster
	behind *member
	disks  map[raft.ServerID]*fakeDisk

	streams, files atomic.Int32 // the transfers whose first chunk has arrived
	openSnapshots  atomic.Int32
	// onChunk, if set, sees each chunk of a stream but the first. Its error replaces the chunk.
	onChunk  atomic.Pointer[func(ctx context.Context, chunk *transport.Chunk) error]
	switched atomic.Pointer[func() error] // if set, ends RestoreDurable
}

type watchedTransport struct {
	transport.Transport
	test *streamTest
}

func (w watchedTransport) FetchChunk(ctx context.Context, from raft.Member, request transport.ChunkRequest) (transport.Chunk, error) {
	chunk, err := w.Transport.FetchChunk(ctx, from, request)
	switch hook := w.test.onChunk.Load(); {
	case err != nil:
	case request.Offset == 0 && request.Snapshot.IsStream():
		w.test.streams.Add(1)
	case request.Offset == 0:
		w.test.files.Add(1)
	case hook != nil && request.Snapshot.IsStream():
		err = (*hook)(ctx, &chunk)
	}
	return chunk, err
}

func inStreamTest(t *testing.T, run func(*testing.T, *streamTest)) {
	inBubble(t, func(t *testing.T) {
		c := &streamTest{disks: map[raft.ServerID]*fakeDisk{}}
		c.cluster = newCluster(t, 3, withSyncingLedgers, withFakeDisks(c.disks))
		others := c.options
		c.options = func(o *server.Options) {
			others(o)
			o.Transport = watchedTransport{o.Transport, c}
		}
		c.machine = func(m *member) statemachine.StateMachine {
			v := &streamingLedger{test: c}
			v.disk = &m.disk
			return v
		}
		c.start().propose("early")
		c.awaitSameState()
		c.behind = c.others(c.leader())[0]
		c.behind.stop()
		time.Sleep(10 * time.Second)
		c.outgrowLog()
		run(t, c)
	})
}

func (c *streamTest) setOnChunk(hook func(ctx context.Context, chunk *transport.Chunk) error) {
	c.onChunk.Store(&hook)
}

// disconnect makes all requests for streams fail after their first chunk, until onChunk is cleared.
func (c *streamTest) disconnect() {
	c.setOnChunk(func(context.Context, *transport.Chunk) error { return transport.ErrUnreachable })
}

func (c *streamTest) requireCaughtUp(streams, files int) {
	c.t.Helper()
	c.propose("late")
	c.awaitSameState()
	c.requireNoSnapshotFiles()
	require.Equal(c.t, [2]int{streams, files}, [2]int{int(c.streams.Load()), int(c.files.Load())}, "streams and files")
	require.Zero(c.t, c.openSnapshots.Load())
	_, err := c.behind.files.ReadRecord(group, apply.InstallRecord)
	require.ErrorIs(c.t, err, persistentlog.ErrNoRecord)
	require.Empty(c.t, c.behind.server.Status().Troubles)
	require.NotContains(c.t, fmt.Sprint(c.behind.server.Status().Notes), "has received")
}

func TestStateStreamsToAMemberThatIsBehindOrHasLostIt(t *testing.T) {
	inStreamTest(t, func(_ *testing.T, c *streamTest) {
		c.behind.start()
		c.requireCaughtUp(1, 0)
		c.behind.loseState()
		c.behind.start()
		c.requireCaughtUp(2, 0)
	})
}

func TestTypeThatEmbedsAStreamerGetsFiles(t *testing.T) {
	inStreamTest(t, func(_ *testing.T, c *streamTest) {
		inner := c.machine
		c.machine = func(m *member) statemachine.StateMachine { return embeddingLedger{inner(m).(*streamingLedger)} }
		c.behind.start()
		c.requireCaughtUp(0, 1)
	})
}

func TestStreamResumesAfterALostConnectionWhileTheOldStateIsRead(t *testing.T) {
	slowtest.Mark(t)
	inStreamTest(t, func(t *testing.T, c *streamTest) {
		c.disconnect()
		c.behind.start()
		time.Sleep(20 * time.Second)
		old, err := c.behind.server.QueryLocal(t.Context(), group, nil)
		require.NoError(t, err)
		require.True(t, strings.HasSuffix(string(old), "early"), "%s", old)
		require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group), "a stream blocks no other snapshot")
		c.onChunk.Store(nil)
		c.awaitSameState()
		time.Sleep(10 * time.Minute)
		c.requireCaughtUp(1, 0)
	})
}

func TestStreamReportsItsProgressAndThatItsFailureIsResolved(t *testing.T) {
	inStreamTest(t, func(t *testing.T, c *streamTest) {
		c.disconnect()
		c.behind.start()
		events := c.behind.server.Events(4096)
		time.Sleep(3 * time.Second)
		require.Regexp(t, `group 1 has received 0\.[1-9] MiB`, fmt.Sprint(c.behind.server.Status().Notes))
		c.setOnChunk(func(context.Context, *transport.Chunk) error {
			// The virtual clock aligns retries with heartbeats. An offer in the same instant would begin the old stream again.
			time.Sleep(time.Millisecond)
			c.onChunk.Store(nil)
			return transport.ErrChunkRefused
		})
		c.requireCaughtUp(2, 0)
		events.Close()
		var resolved []bool
		for e := range events.Events() {
			if e.Kind == server.EventProblem {
				resolved = append(resolved, wire.KindOf(e.Err) == wire.KindResolved)
			}
		}
		require.Equal(t, []bool{false, true}, resolved)
	})
}

func TestQueryDoesNotWaitBehindAStream(t *testing.T) {
	inStreamTest(t, func(t *testing.T, c *streamTest) {
		c.disconnect()
		c.behind.start()
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		_, err := c.behind.server.Query(ctx, group, []byte("without early"), server.Consistency{Level: server.Stale})
		require.ErrorIs(t, err, server.ErrBehind, "the caller must be able to wait on another server")
		c.onChunk.Store(nil)
		c.requireCaughtUp(1, 0)
	})
}

func TestSlowStreamIsNotOvertaken(t *testing.T) {
	slowtest.Mark(t)
	inStreamTest(t, func(_ *testing.T, c *streamTest) {
		c.setOnChunk(func(context.Context, *transport.Chunk) error {
			time.Sleep(20 * time.Second)
			return nil
		})
		slowly := func() error {
			time.Sleep(3 * time.Minute)
			return nil
		}
		c.switched.Store(&slowly)
		c.behind.start()
		for range 70 {
			c.propose(strings.Repeat("y", 300))
			time.Sleep(5 * time.Second)
		}
		c.requireCaughtUp(1, 0)
	})
}

func TestMemberGetsAFileAfterTwoFailedStreams(t *testing.T) {
	slowtest.Mark(t)
	for name, fault := range map[string]func(*transport.Chunk) error{
		"refused":     func(*transport.Chunk) error { return transport.ErrChunkRefused },
		"unreachable": func(*transport.Chunk) error { return transport.ErrUnreachable },
		"damaged": func(chunk *transport.Chunk) error {
			if chunk.Offset < streamPaddingBytes/2 {
				chunk.Bytes[0] ^= 1 // Only the trailer covers the padding.
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			inStreamTest(t, func(_ *testing.T, c *streamTest) {
				c.setOnChunk(func(_ context.Context, chunk *transport.Chunk) error {
					time.Sleep(time.Second)
					return fault(chunk)
				})
				c.behind.start()
				time.Sleep(3 * time.Minute)
				c.requireCaughtUp(2, 1)
			})
		})
	}
}

// The leader repeats its offer with each heartbeat, so on a slow link some offers arrive after their stream has failed.
func TestLateOffersOfAFailedStreamDoNotCountAgainstTheNext(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for run := range uint64(8) {
		delay := time.Duration(1+rand.New(rand.NewPCG(seed, run)).IntN(100)) * time.Millisecond
		inStreamTest(t, func(t *testing.T, c *streamTest) {
			t.Logf("each message takes %v", delay)
			require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: delay, DelayMax: delay}))
			c.setOnChunk(func(context.Context, *transport.Chunk) error {
				time.Sleep(time.Second)
				if c.streams.Load() == 1 {
					return transport.ErrChunkRefused
				}
				return nil
			})
			c.behind.start()
			time.Sleep(30 * time.Second)
			c.requireCaughtUp(2, 0)
		})
	}
}

func TestNewLeaderStreamsAgain(t *testing.T) {
	inStreamTest(t, func(t *testing.T, c *streamTest) {
		c.disconnect()
		c.behind.start()
		time.Sleep(time.Second)
		first := c.leader()
		first.crash(0)
		c.onChunk.Store(nil)
		time.Sleep(10 * time.Second)
		require.NotEqual(t, first, c.leader())
		c.requireCaughtUp(2, 0)
	})
}

func TestStreamThatDoesNotFitWaitsForSpace(t *testing.T) {
	inStreamTest(t, func(t *testing.T, c *streamTest) {
		disk := c.disks[c.behind.id]
		for range 3 { // more often than it takes to get a file
			disk.setState(persistentlog.SpaceState{Reserve: testReserveBytes / 4})
			disk.failSpend(persistentlog.ErrNoSpace)
			c.behind.start()
			time.Sleep(10 * time.Second)
			require.Contains(t, fmt.Sprint(c.behind.server.Status().Troubles), "needs more than 1.0 MiB of free disk space")
			c.behind.stop()
		}
		c.behind.start()
		time.Sleep(10 * time.Second)
		disk.failSpend(nil)
		disk.setAndWait(emptyDisk)
		c.requireCaughtUp(5, 0)
	})
}

func TestLeaderWithAFullDiskClosesItsStream(t *testing.T) {
	inStreamTest(t, func(t *testing.T, c *streamTest) {
		c.setOnChunk(func(ctx context.Context, _ *transport.Chunk) error {
			time.Sleep(5 * time.Second)
			return ctx.Err()
		})
		c.behind.start()
		time.Sleep(time.Second)
		for _, m := range c.others(c.behind) {
			c.disks[m.id].setState(fullDisk)
		}
		time.Sleep(20 * time.Second)
		require.NotEqual(t, ledgerOf(c.leader().machine).dump(), ledgerOf(c.behind.machine).dump())
		c.onChunk.Store(nil)
		for _, m := range c.others(c.behind) {
			c.disks[m.id].setAndWait(emptyDisk)
		}
		c.requireCaughtUp(2, 0)
	})
}

// interruptSwitch ends the process of the server behind after its state machine has switched, and before its log has.
func (c *streamTest) interruptSwitch() {
	failure := errors.New("power cut")
	fail := func() error { return failure }
	c.switched.Store(&fail)
	c.behind.start()
	<-c.behind.server.Done()
	require.ErrorIs(c.t, c.behind.server.Err(), failure)
	c.behind.crash(0)
	c.switched.Store(nil)
}

func TestInterruptedSwitchIsFinishedWithoutALeader(t *testing.T) {
	inStreamTest(t, func(t *testing.T, c *streamTest) {
		want := c.awaitSameState()
		c.interruptSwitch()
		for _, m := range c.others(c.behind) {
			m.stop()
		}
		// The first start fails to save the pointer.
		c.behind.log.Fail(memlog.CallSave, 1, io.ErrShortWrite)
		c.behind.start()
		<-c.behind.server.Done()
		c.behind.crash(0)
		c.behind.start()
		time.Sleep(time.Second)
		require.Equal(t, want, ledgerOf(c.behind.machine).dump())
		require.EqualValues(t, c.behind.disk.last().index+1, c.behind.status().First)
		for _, m := range c.others(c.behind) {
			m.start()
		}
		c.requireCaughtUp(1, 0)
	})
}

func TestSwitchThatAPowerCutHasUndoneLeavesTheOldState(t *testing.T) {
	inStreamTest(t, func(_ *testing.T, c *streamTest) {
		c.interruptSwitch()
		c.behind.disk.dropLatest(1)
		c.behind.start()
		c.requireCaughtUp(2, 0)
	})
}

func TestMachineAheadOfItsLogIsRefusedWithoutItsRecord(t *testing.T) {
	for name, change := range map[string]func(files *persistentlog.Files, record []byte) error{
		"missing": func(files *persistentlog.Files, _ []byte) error {
			return files.DeleteRecord(group, apply.InstallRecord)
		},
		"of another store": func(files *persistentlog.Files, record []byte) error {
			record[0]++
			return files.WriteRecord(group, apply.InstallRecord, record)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inStreamTest(t, func(t *testing.T, c *streamTest) {
				c.interruptSwitch()
				files, err := persistentlog.OpenFiles(c.behind.dir, persistentlog.FilesOptions{})
				require.NoError(t, err)
				record, err := files.ReadRecord(group, apply.InstallRecord)
				require.NoError(t, errors.Join(err, change(files, record), files.Close()))
				c.behind.start()
				<-c.behind.server.Done()
				require.ErrorContains(t, c.behind.server.Err(), "belongs to a different log")
				c.behind.crash(0)
			})
		})
	}
}

package clients

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// withService runs a test against a Service with a fake backend, in virtual time. It returns once all goroutines have
// exited.
func withService(t *testing.T, o Options, story func(t *testing.T, f *fakeBackend, c *Service)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		f := newFakeBackend()
		c := New(f, o, nil)
		t.Cleanup(c.Close)
		story(t, f, c)
	})
}

// failingConn fails every read.
type failingConn struct {
	net.Conn
	err error
}

func (c failingConn) Read([]byte) (int, error) { return 0, &net.OpError{Op: "read", Err: c.err} }

func TestClientThatResetsItsConnectionCausesNoWarning(t *testing.T) {
	for cause, warns := range map[error]bool{syscall.ECONNRESET: false, syscall.EIO: true} {
		var log strings.Builder
		c := New(newFakeBackend(), Options{}, slog.New(slog.NewTextHandler(&log, nil)))
		conn, _ := net.Pipe()
		c.ServeConn(failingConn{conn, cause})
		c.Close()
		require.Equal(t, warns, strings.Contains(log.String(), "client dropped"), cause)
	}
}

func TestEveryMethodIsAnswered(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		v := connectClient(t, c)
		var hello wire.ClientHello
		r := v.roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodHello, Version: 1})
		require.NoError(t, r.Err)
		require.NoError(t, r.ClientValue(&hello))
		require.Equal(t, c.helloResponse(), hello)

		r = v.roundTrip(wire.ClientRequest{ID: 2, Method: wire.MethodSessionOpen, Group: 1})
		session, err := r.ClientSession()
		require.NoError(t, err)
		require.Equal(t, wire.ClientSession{Session: 77, ExpiryNanos: int64(time.Hour), Window: 256}, session)

		r = v.roundTrip(wire.ClientRequest{ID: 3, Method: wire.MethodPropose, Group: 1, Session: 77, Sequence: 1, Floor: 1, Body: []byte("x")})
		b, err := r.ClientBytes()
		require.NoError(t, err)
		require.Equal(t, "did x", string(b))

		for level, want := range map[raft.Level]string{raft.Linearizable: "read q", raft.Stale: "local q"} {
			r = v.roundTrip(wire.ClientRequest{ID: 4, Method: wire.MethodQuery, Group: 1, Body: []byte("q"), Consistency: raft.Consistency{Level: level}})
			b, err = r.ClientBytes()
			require.NoError(t, err)
			require.Equal(t, want, string(b))
		}
		for _, m := range []wire.Method{wire.MethodSessionKeep, wire.MethodBarrier, wire.MethodPing, wire.MethodStatus, wire.MethodMembers, wire.MethodSessionClose} {
			require.NoError(t, v.roundTrip(wire.ClientRequest{ID: 5, Method: m, Group: 1, Session: 77}).Err, m)
		}
		require.Equal(t, []string{"x"}, f.applied, "nothing but the command was executed")
	})
}

// The test covers commands and queries, with small results and with results that are sent without copying.
func TestResponsesIncludeTheIndexOnRequest(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		v := connectClient(t, c)
		for _, want := range []string{"short", string(make([]byte, 2*zeroCopyBytesMin))} {
			f.result = []byte(want)
			for _, request := range []wire.ClientRequest{
				{ID: 1, Method: wire.MethodPropose, Group: 1, Body: []byte("x"), Indexed: true},
				{ID: 2, Method: wire.MethodQuery, Group: 1, Body: []byte("q"), Indexed: true},
				{ID: 3, Method: wire.MethodQuery, Group: 1, Body: []byte("q"), Indexed: true, Any: true, Consistency: raft.Consistency{Level: raft.Bounded, MinIndex: 8}},
			} {
				r := v.roundTrip(request)
				index, b, err := r.ClientIndexed()
				require.NoError(t, err)
				require.EqualValues(t, 8, index)
				require.Equal(t, want, string(b))
			}
		}
		for _, asked := range []bool{true, false} {
			r := v.roundTrip(wire.ClientRequest{ID: 8, Method: wire.MethodPropose, Group: 1, Body: []byte("large"), Indexed: asked})
			require.ErrorIs(t, r.Err, wire.ErrResultTooLarge)
			require.Equal(t, asked, r.Index == 8, "a result error carries the index too")
		}
		ahead := wire.ClientRequest{ID: 4, Method: wire.MethodQuery, Group: 1, Indexed: true, Any: true, Consistency: raft.Consistency{Level: raft.Bounded, MinIndex: 9}}
		require.ErrorIs(t, v.roundTrip(ahead).Err, wire.ErrBehind)

		f.leader = false
		for any, want := range map[bool]error{false: wire.ErrNotLeader, true: nil} {
			r := v.roundTrip(wire.ClientRequest{ID: 5, Method: wire.MethodQuery, Group: 1, Indexed: true, Any: any})
			require.ErrorIs(t, r.Err, want)
		}
		require.ErrorIs(t, v.roundTrip(wire.ClientRequest{ID: 6, Method: wire.MethodQuery, Group: 1}).Err, wire.ErrNotLeader, "the older form means the leader")
		stale := v.roundTrip(wire.ClientRequest{ID: 7, Method: wire.MethodQuery, Group: 1, Indexed: true, Consistency: raft.Consistency{Level: raft.Stale}})
		require.NoError(t, stale.Err, "any server answers a stale query")
	})
}

func TestRefusalsReachTheClientWithTheirErrorCodes(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		v := connectClient(t, c)
		require.ErrorIs(t, v.roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodPropose, Group: 9}).Err, wire.ErrNoGroup)
		require.ErrorIs(t, v.roundTrip(wire.ClientRequest{ID: 2, Method: wire.MethodSessionKeep, Group: 1, Session: 5}).Err, wire.ErrSessionExpired)
		require.ErrorIs(t, v.roundTrip(wire.ClientRequest{ID: 3, Method: wire.MethodStatus, Group: 9}).Err, wire.ErrNoGroup)
		// Session 0 must be rejected, because the backend would take it as a request to open a session.
		require.ErrorIs(t, v.roundTrip(wire.ClientRequest{ID: 4, Method: wire.MethodSessionKeep, Group: 1}).Err, wire.ErrMalformed)
		require.ErrorIs(t, v.roundTrip(wire.ClientRequest{ID: 5, Method: wire.MethodSessionClose, Group: 1}).Err, wire.ErrMalformed)
		f.leader = false
		var hint *wire.NotLeaderError
		require.ErrorAs(t, v.roundTrip(proposeRequest(6, "x")).Err, &hint)
		require.Equal(t, wire.NotLeaderError{Leader: 2, Address: "two.example:7400"}, *hint)
		_, err := v.conn.Write([]byte("\x94\x00\x07\xa7destroy\x90"))
		require.NoError(t, err)
		r := v.receive()
		require.EqualValues(t, 7, r.ID)
		require.ErrorIs(t, r.Err, wire.ErrMalformed)
		require.NoError(t, v.roundTrip(wire.ClientRequest{ID: 8, Method: wire.MethodPing}).Err, "the connection stays open")
		require.Empty(t, f.applied)
	})
}

func TestResponsesAreSentInCompletionOrderAndNotForNotifications(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		v := connectClient(t, c)
		f.hold = true
		quiet := proposeRequest(0, "quiet")
		quiet.Notification = true
		v.send(proposeRequest(1, "a"), quiet, proposeRequest(2, "b"), wire.ClientRequest{ID: 3, Method: wire.MethodPing})
		require.EqualValues(t, 3, v.receive().ID, "a ping does not wait for earlier proposals")
		f.release(3)
		require.EqualValues(t, 1, v.receive().ID)
		require.EqualValues(t, 2, v.receive().ID)
		require.Equal(t, []string{"a", "quiet", "b"}, f.applied)
	})
}

func TestFailedHelloClosesTheConnectionAndIgnoresLaterRequests(t *testing.T) {
	for want, hello := range map[error]wire.ClientRequest{
		wire.ErrCluster: {ID: 1, Method: wire.MethodHello, Version: 1, Cluster: raft.ClusterID{1}},
		wire.ErrVersion: {ID: 1, Method: wire.MethodHello, Version: 2},
	} {
		withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
			v := connectClient(t, c)
			v.send(hello, proposeRequest(2, "x"))
			require.ErrorIs(t, v.receive().Err, want)
			v.awaitClose()
			require.Empty(t, f.applied)
		})
	}
}

func TestInvalidInputGetsAnErrorAndClosesTheConnection(t *testing.T) {
	for _, garbage := range []string{"GET / HTTP/1.1\r\n\r\n", "\x16\x03\x01\x02\x00", "\x93\x00\x01\x02", "\xc1", "\x94\x00\x01\xc1"} {
		withService(t, Options{}, func(t *testing.T, _ *fakeBackend, c *Service) {
			v := connectClient(t, c)
			_, err := v.conn.Write([]byte(garbage))
			require.NoError(t, err)
			r := v.receive()
			require.True(t, r.Notification, "%q", garbage)
			require.ErrorIs(t, r.Err, wire.ErrMalformed)
			v.awaitClose()
		})
	}
}

// If a client has lost its session id, each of its retries would be executed again.
func TestNumberedCommandWithoutASessionIsRefused(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		v := connectClient(t, c)
		r := proposeRequest(9, "x")
		r.Sequence, r.Floor = 3, 3
		_, err := v.conn.Write(wire.AppendClientRequest(nil, &r))
		require.NoError(t, err)
		answer := v.receive()
		require.EqualValues(t, 9, answer.ID)
		require.ErrorIs(t, answer.Err, wire.ErrMalformed)
		require.Empty(t, f.applied)
	})
}

func TestOversizedRequestIsRefusedBeforeItsBodyArrives(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, _ *fakeBackend, c *Service) {
		v := connectClient(t, c)
		_, err := v.conn.Write([]byte("\x94\x00\x09\xa7propose\x95\x01\x00\x00\x00\xc6\xff\xff\xff\xff"))
		require.NoError(t, err)
		r := v.receive()
		require.EqualValues(t, 9, r.ID)
		require.ErrorIs(t, r.Err, wire.ErrTooLarge)
		v.awaitClose()
	})
}

func TestServerStopsReadingAtTheLimitOfPendingRequests(t *testing.T) {
	bounds := map[string]Options{
		"requests": {OutstandingMax: 10}, "bytes": {OutstandingBytesMax: 10 * (1 + requestOverhead)},
	}
	for name, o := range bounds {
		withService(t, o, func(t *testing.T, f *fakeBackend, c *Service) {
			v := connectClient(t, c)
			f.hold = true
			go func() { // the pipe is unbuffered, so these writes block until the server has read everything
				for id := range uint32(100) {
					r := proposeRequest(id, "x")
					if _, err := v.conn.Write(wire.AppendClientRequest(nil, &r)); err != nil {
						t.Error(err)
					}
				}
			}()
			for answered := 0; answered < 100; {
				synctest.Wait()
				n := f.heldCount()
				require.LessOrEqual(t, n, 10, name)
				require.Positive(t, n, name)
				f.release(n)
				for range n {
					require.NoError(t, v.receive().Err)
				}
				answered += n
			}
		})
	}
}

func TestClientThatDoesNotReadIsThrottledAndThenDisconnected(t *testing.T) {
	withService(t, Options{UnreadBytesMax: 100_000}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.result = make([]byte, 10_000)
		v := connectClient(t, c)
		wrote := make(chan int)
		go func() {
			n := 0
			for id := range uint32(1000) {
				r := proposeRequest(id, "x")
				if _, err := v.conn.Write(wire.AppendClientRequest(nil, &r)); err != nil {
					break
				}
				n++
			}
			wrote <- n
		}()
		begin := time.Now()
		require.Less(t, <-wrote, 30)
		require.Equal(t, 10*time.Second, time.Since(begin))
		<-v.served
	})
}

// Above the limit, the server drops the results that the client does not read. The proposals were executed, so the
// error must be ErrUnknown and never a refusal.
func TestResultsAboveTheUnreadLimitAreReplacedWithErrUnknown(t *testing.T) {
	withService(t, Options{UnreadBytesMax: 8000}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.hold = true
		v := connectClient(t, c)
		var all []wire.ClientRequest
		for id := range uint32(100) {
			all = append(all, proposeRequest(id, "x"))
		}
		v.send(all...)
		synctest.Wait()
		f.result = make([]byte, 500)
		f.release(100)
		withheld := 0
		for range 100 {
			if r := v.receive(); r.Err != nil {
				require.ErrorIs(t, r.Err, wire.ErrUnknown)
				withheld++
			}
		}
		require.Positive(t, withheld)
		require.Less(t, withheld, 90)
		require.Len(t, f.applied, 100)
	})
}

// An executed request is never reported as refused, however much output is unread. A short result is always sent,
// because an error would not be smaller.
func TestExecutedRequestIsNeverReportedAsRefused(t *testing.T) {
	withService(t, Options{UnreadBytesMax: 1000}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.result = make([]byte, 5000)
		v := connectClient(t, c)
		v.send(proposeRequest(0, "x"))
		synctest.Wait()
		require.Greater(t, onlyConnection(c).lockedUnreadBytes(), 1000)
		answers := []struct {
			method wire.Method
			result []byte
			err    error
		}{
			{wire.MethodStepDown, nil, nil},
			{wire.MethodTransferLeadership, nil, nil},
			{wire.MethodBarrier, nil, nil},
			{wire.MethodSessionOpen, wire.AppendSessionID(nil, 77), nil},
			{wire.MethodSessionKeep, nil, nil},
			{wire.MethodSessionClose, nil, nil},
			{wire.MethodPropose, []byte("short"), nil},
			{wire.MethodPropose, make([]byte, 200), wire.ErrUnknown},
			{wire.MethodChangeMembership, make([]byte, 200), wire.ErrUnknown},
			{wire.MethodQuery, make([]byte, 200), wire.ErrBusy},
			{wire.MethodPlanMembership, make([]byte, 200), wire.ErrBusy},
			{wire.MethodMembers, make([]byte, 200), wire.ErrBusy},
		}
		for id, a := range answers { // these calls stand for requests that arrived before the backlog built up
			onlyConnection(c).newCall(&wire.ClientRequest{ID: uint32(id), Method: a.method}).Complete(a.result, nil)
		}
		require.NoError(t, v.receive().Err)
		for _, a := range answers {
			if r := v.receive(); a.err == nil {
				require.NoError(t, r.Err, a.method)
			} else {
				require.Equal(t, wire.CodeOf(a.err), wire.CodeOf(r.Err), a.method)
			}
		}
	})
}

func TestSlowlorisIsDroppedAndASlowLinkIsNot(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		v := connectClient(t, c)
		begin := time.Now()
		go func() {
			r := proposeRequest(1, strings.Repeat("x", 1000))
			for _, b := range wire.AppendClientRequest(nil, &r) {
				time.Sleep(time.Second)
				if _, err := v.conn.Write([]byte{b}); err != nil {
					return
				}
			}
		}()
		<-v.served
		require.Equal(t, 10*time.Second, time.Since(begin))

		f.commandBytesMax = 1 << 20
		slow := connectClient(t, c)
		go func() {
			r := proposeRequest(1, strings.Repeat("x", 1<<20))
			for raw := wire.AppendClientRequest(nil, &r); len(raw) > 0; {
				n := min(len(raw), 10_000)
				time.Sleep(time.Second)
				if _, err := slow.conn.Write(raw[:n]); err != nil {
					t.Error(err)
					return
				}
				raw = raw[n:]
			}
		}()
		require.NoError(t, slow.receive().Err)
	})
}

func TestIdleTimeoutSparesConnectionsWithPendingRequests(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		idle, waiting, silent := connectClient(t, c), connectClient(t, c), connectClient(t, c)
		require.NoError(t, idle.roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodPing}).Err)
		f.hold = true
		waiting.send(proposeRequest(1, "x"))
		begin := time.Now()
		<-silent.served
		require.Equal(t, 10*time.Second, time.Since(begin))
		<-idle.served
		require.Equal(t, 10*time.Minute, time.Since(begin))
		time.Sleep(30 * time.Minute)
		f.release(1)
		require.NoError(t, waiting.receive().Err)
		<-waiting.served
	})
}

func TestCloseFlushesResponsesAndClosesEveryConnection(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.hold = true
		v, stuck := connectClient(t, c), connectClient(t, c)
		v.send(proposeRequest(1, "x"))
		stuck.send(wire.ClientRequest{ID: 1, Method: wire.MethodPing}) // this client never reads the response
		synctest.Wait()
		f.held[0].done.Complete(nil, fmt.Errorf("%w: %w", wire.ErrUnknown, wire.ErrClosed))
		begin := time.Now()
		go c.Close()
		r := v.receive()
		require.ErrorIs(t, r.Err, wire.ErrUnknown)
		<-v.served
		<-stuck.served
		require.LessOrEqual(t, time.Since(begin), closeGracePeriod)
		late := connectClient(t, c)
		<-late.served
	})
}

func TestCompletionAfterTheConnectionEndedIsHarmless(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.hold = true
		v := connectClient(t, c)
		v.send(proposeRequest(1, "a"), proposeRequest(2, "b"))
		synctest.Wait()
		require.NoError(t, v.conn.Close())
		<-v.served
		f.release(2)
		require.Equal(t, []string{"a", "b"}, f.applied)
	})
}

type panickyBackend struct{ *fakeBackend }

func (panickyBackend) Status(raft.GroupID) (wire.ClientStatus, error) { panic("no status") }

func TestPanicEndsTheConnectionAndNotTheProcess(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		c := New(panickyBackend{newFakeBackend()}, Options{}, slog.New(slog.NewTextHandler(&log, nil)))
		v := connectClient(t, c)
		v.send(wire.ClientRequest{ID: 1, Method: wire.MethodStatus})
		<-v.served
		require.Contains(t, log.String(), "no status")
		c.Close()
	})
}

func TestLogOfBadClientsIsBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		c := New(newFakeBackend(), Options{}, slog.New(slog.NewTextHandler(&log, nil)))
		bad := func() {
			v := connectClient(t, c)
			_, err := v.conn.Write([]byte("GET"))
			require.NoError(t, err)
			v.awaitClose()
		}
		for range 50 {
			bad()
		}
		require.Equal(t, logLinesMax, strings.Count(log.String(), "\n"))
		time.Sleep(time.Minute)
		bad()
		require.Contains(t, log.String(), "not_logged=40")
		c.Close()
	})
}

func TestConnectionAboveTheLimitGetsErrBusy(t *testing.T) {
	withService(t, Options{ConnectionsMax: 2}, func(t *testing.T, _ *fakeBackend, c *Service) {
		one, two := connectClient(t, c), connectClient(t, c)
		require.NoError(t, one.roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodPing}).Err)
		require.NoError(t, two.roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodPing}).Err)
		three := connectClient(t, c)
		told := three.receive()
		require.True(t, told.Notification)
		require.ErrorIs(t, told.Err, wire.ErrBusy)
		three.awaitClose()
		require.NoError(t, one.conn.Close())
		<-one.served
		require.NoError(t, connectClient(t, c).roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodPing}).Err)
	})
}

func TestServeAcceptsUntilItIsClosed(t *testing.T) {
	c := New(newFakeBackend(), Options{}, nil)
	listener := testcluster.Listen(t)
	ended := make(chan error)
	go func() { ended <- c.Serve(listener) }()
	conn, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	v := &testClient{t: t, conn: conn, r: wire.NewClientReader(conn, 1<<20, true)}
	require.NoError(t, v.roundTrip(wire.ClientRequest{ID: 1, Method: wire.MethodPing}).Err)
	// A client that has closed its sending side still receives its responses.
	v.send(proposeRequest(2, "x"))
	require.NoError(t, conn.(*net.TCPConn).CloseWrite())
	require.NoError(t, v.receive().Err)
	_, err = v.receiveRaw()
	require.ErrorIs(t, err, io.EOF)
	c.Close()
	require.ErrorIs(t, <-ended, wire.ErrClosed)
	require.ErrorIs(t, c.Serve(listener), wire.ErrClosed)
	require.NoError(t, conn.Close())
}

func TestServeAfterCloseClosesTheListener(t *testing.T) {
	c := New(newFakeBackend(), Options{}, nil)
	c.Close()
	listener := testcluster.Listen(t)
	require.ErrorIs(t, c.Serve(listener), wire.ErrClosed)
	require.ErrorIs(t, listener.Close(), net.ErrClosed)
}

// failingListener returns the given errors from Accept, one after another. It repeats the last one.
type failingListener struct {
	net.Listener
	errors []error
}

func (l *failingListener) Accept() (net.Conn, error) {
	err := l.errors[0]
	if len(l.errors) > 1 {
		l.errors = l.errors[1:]
	}
	return nil, err
}

// transientErrors returns n temporary Accept errors in the form that package net uses.
func transientErrors(n int) (all []error) {
	for i := range n {
		errno := []syscall.Errno{syscall.EMFILE, syscall.ECONNABORTED, syscall.ENOBUFS}[i%3]
		all = append(all, &net.OpError{Op: "accept", Net: "tcp", Err: errno})
	}
	return all
}

func TestServeReturnsOnlyAnAcceptErrorThatLasts(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, _ *fakeBackend, c *Service) {
		broken := errors.New("broken for good")
		begin := time.Now()
		err := c.Serve(&failingListener{errors: append(transientErrors(500), io.EOF, broken)})
		require.ErrorIs(t, err, broken)
		require.Greater(t, time.Since(begin), 5*time.Second)
		require.Less(t, time.Since(begin), 20*time.Second)
	})
}

// Linux also reports network errors and firewall rejections through accept.
func TestNetworkErrorsOfAcceptAreTemporary(t *testing.T) {
	of := func(err error) error {
		return &net.OpError{Op: "accept", Net: "tcp", Err: os.NewSyscallError("accept4", err)}
	}
	for _, err := range []error{
		syscall.EPROTO, syscall.ENETDOWN, syscall.EHOSTUNREACH, syscall.ENETUNREACH, syscall.EPERM, syscall.ENOPROTOOPT, syscall.EHOSTDOWN,
		syscall.EOPNOTSUPP, syscall.ETIMEDOUT, syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM, syscall.ECONNABORTED, syscall.EINTR,
	} {
		require.True(t, descriptors.IsTemporary(of(err)), err)
	}
	for _, err := range []error{syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK, net.ErrClosed, io.EOF} {
		require.False(t, descriptors.IsTemporary(of(err)), err)
	}
}

func TestProposeRequestDoesNotAllocate(t *testing.T) {
	f := newFakeBackend()
	f.result = []byte("one")
	k := newConnection(New(sinkBackend{f}, Options{}, nil), nil)
	k.requests = wire.NewClientReader(nil, 1<<20, true)
	request := proposeRequest(1, "set x 1")
	raw := wire.AppendClientRequest(nil, &request)
	require.LessOrEqual(t, testing.AllocsPerRun(1000, func() {
		if err := k.handleRequest(raw); err != nil {
			t.Fatal(err)
		}
		k.out.reset()
	}), 0.1)
}

// sinkBackend completes every call immediately and records nothing.
type sinkBackend struct{ *fakeBackend }

func (s sinkBackend) Do(_ wire.ClientRequest, c *Call) { c.Complete(s.result, nil) }

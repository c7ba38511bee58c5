package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func openClient(t *testing.T, o client.Options) *client.Client {
	t.Helper()
	c, err := client.New(o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

// withFakeCluster runs a test against a fake cluster in virtual time. It returns once all goroutines have exited.
func withFakeCluster(t *testing.T, story func(t *testing.T, f *fakeCluster)) {
	bubble.Test(t, func(t *testing.T) { story(t, newFakeCluster()) })
}

func TestCallsReachTheLeaderThroughAnyServer(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		f.leader = "s3"
		c := openClient(t, client.Options{Servers: []string{"down", "s2"}, Dial: f.Dial})
		result, err := c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		require.Equal(t, "done a", string(result))
		result, err = c.Query(t.Context(), []byte("q"))
		require.NoError(t, err)
		require.Equal(t, "q", string(result))
		require.NoError(t, c.Barrier(t.Context()))
		status, err := c.Status(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 1, status.Server)
	})
}

func TestManyGoroutinesShareOneConnectionWhileTheLeaderMoves(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1", "s2", "s3"}, Dial: f.Dial})
		f.responsesToLose = 5
		var callers sync.WaitGroup
		for g := range 600 {
			callers.Go(func() {
				for i := range 3 {
					command := fmt.Sprintf("%d/%d", g, i)
					result, err := c.Propose(t.Context(), []byte(command))
					if err != nil || string(result) != "done "+command {
						t.Errorf("%s: %q, %v", command, result, err)
					}
					if g%200 == 0 {
						f.moveLeader(fmt.Sprintf("s%d", 1+(g/200+i)%3))
						f.breakConnections("s1")
					}
				}
			})
		}
		callers.Wait()
		for g := range 600 {
			for i := range 3 {
				require.Equal(t, 1, f.count(fmt.Sprintf("%d/%d", g, i)))
			}
		}
	})
}

func TestConcurrentRequestsAreBatchedIntoFewWrites(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		_, err := c.Propose(t.Context(), []byte("first"))
		require.NoError(t, err)
		gate := make(chan struct{})
		f.gate = gate // the server stalls, so the callers' requests accumulate
		var callers sync.WaitGroup
		for i := range 200 {
			callers.Go(func() {
				if _, err := c.Propose(t.Context(), []byte(fmt.Sprint(i))); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		before, frames := f.requests, f.reads
		close(gate)
		callers.Wait()
		synctest.Wait()
		require.Equal(t, 200, f.requests-before)
		require.Less(t, f.reads-frames, 20)
	})
}

func TestTimeoutBeforeSendingReturnsErrNotSent(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"down"}, Dial: f.Dial})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := c.Propose(ctx, []byte("a"))
		require.ErrorIs(t, err, client.ErrNotSent)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "connection to down: nobody there")
		require.NotErrorIs(t, err, client.ErrUnknown)
		_, err = c.Propose(ctx, []byte("b"))
		require.ErrorIs(t, err, client.ErrNotSent)
	})
}

func TestTimeoutAfterSendingReturnsErrUnknown(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		_, err := c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		f.mu.Lock()
		f.hung = true
		f.mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = c.Propose(ctx, []byte("b"))
		require.ErrorIs(t, err, client.ErrUnknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// The hung server accepts connections and requests but never responds.
func TestClientSwitchesAwayFromAHungServer(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		hung := newFakeCluster()
		hung.hung = true
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			if address == "s2" {
				return hung.Dial(ctx, address)
			}
			return f.Dial(ctx, address)
		}
		c := openClient(t, client.Options{Servers: []string{"s2", "s1"}, Dial: dial})
		for i := range 5 {
			begin := time.Now()
			_, err := c.Propose(t.Context(), []byte(fmt.Sprint(i)))
			require.NoError(t, err)
			require.Less(t, time.Since(begin), time.Second)
		}
	})
}

func TestCloseFailsEveryPendingCall(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		_, err := c.Propose(t.Context(), []byte("first"))
		require.NoError(t, err)
		f.mu.Lock()
		f.hung = true
		f.mu.Unlock()
		answers := make(chan error, 300)
		for range 300 {
			go func() {
				_, err := c.Propose(context.Background(), []byte("a"))
				answers <- err
			}()
		}
		synctest.Wait()
		require.NoError(t, c.Close())
		unknown := 0
		for range 300 {
			err := <-answers
			require.ErrorIs(t, err, client.ErrClosed)
			if errors.Is(err, client.ErrUnknown) {
				unknown++
			}
		}
		require.Equal(t, 256, unknown, "a session's window was sent, the rest was not")
		_, err = c.Propose(t.Context(), []byte("b"))
		require.ErrorIs(t, err, client.ErrClosed)
		require.NotErrorIs(t, err, client.ErrUnknown)
	})
}

func TestCloseEndsTheSession(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial})
		_, err := c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		require.Len(t, f.sessions, 1)
		require.NoError(t, c.Close())
		f.running.Wait()
		require.Empty(t, f.sessions)
	})
}

func TestDialThatPanicsIsAFailedAttempt(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		tries := 0
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			tries++
			switch tries {
			case 1:
				panic("no")
			case 2:
				return nil, nil
			}
			return f.Dial(ctx, address)
		}
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: dial})
		_, err := c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		require.Equal(t, 3, tries)
	})
}

func TestSessionlessProposalIsNeverSentTwice(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, f *fakeCluster) {
		c := openClient(t, client.Options{Servers: []string{"s1"}, Dial: f.Dial, Sessionless: true})
		f.responsesToLose = 1
		_, err := c.Propose(t.Context(), []byte("a"))
		require.ErrorIs(t, err, client.ErrUnknown)
		require.Equal(t, 1, f.count("a"))
		_, err = c.Propose(t.Context(), []byte("a"))
		require.NoError(t, err)
		require.Equal(t, 2, f.count("a"))
	})
}

func TestOverLoopbackEveryCommandIsAppliedOnce(t *testing.T) {
	f := newFakeCluster()
	one, two := f.listen(t, "s1"), f.listen(t, "s2")
	f.leader = "s2"
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		if address == "s2" { // redirects use this name as the address
			address = two
		}
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	c, err := client.New(client.Options{Servers: []string{one}, Dial: dial})
	require.NoError(t, err)
	f.responsesToLose = 3
	var callers sync.WaitGroup
	for g := range 50 {
		callers.Go(func() {
			for i := range 20 {
				command := fmt.Sprintf("%d/%d", g, i)
				if _, err := c.Propose(t.Context(), []byte(command)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	callers.Wait()
	require.NoError(t, c.Close())
	for g := range 50 {
		for i := range 20 {
			require.Equal(t, 1, f.count(fmt.Sprintf("%d/%d", g, i)))
		}
	}
}

func TestInvalidOptionsAreRejected(t *testing.T) {
	for _, o := range []client.Options{
		{},
		{Servers: []string{""}},
		{Servers: []string{"a"}, OutstandingMax: -1},
		{Servers: []string{"a"}, BackoffMin: time.Minute, BackoffMax: time.Second},
		{Servers: []string{"a"}, CloseTimeout: -1},
	} {
		_, err := client.New(o)
		require.Error(t, err)
	}
}

func TestAddressesThatTCPCannotDialAreRefusedAtOnce(t *testing.T) {
	for address, says := range map[string]string{
		"nonsense":        `client: Servers: "nonsense" is not an address: missing port in address; write host:port`,
		"127.0.0.1:99999": `port "99999" is not a number from 1 to 65535`,
		"":                `"" is not an address`,
	} {
		_, err := client.New(client.Options{Servers: []string{"127.0.0.1:7101", address}})
		require.ErrorContains(t, err, says)
		_, err = client.New(client.Options{Addresses: map[raft.ServerID]string{7: address}})
		require.ErrorContains(t, err, "client: Addresses: server 7: ")
	}
	c, err := client.New(client.Options{Servers: []string{"127.0.0.1:7101", ":7102"}})
	require.NoError(t, err)
	require.NoError(t, c.Close())
	c, err = client.New(client.Options{Servers: []string{"nonsense"}, Dial: func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }})
	require.NoError(t, err, "a custom Dial may accept any address")
	require.NoError(t, c.Close())
}

package dialer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

// network is a resolver and some servers in virtual time. An address that is neither open nor refusing never answers.
type network struct {
	Dialer
	state   sync.Mutex
	delay   time.Duration
	answer  []string
	failure error
	lookups int
	servers map[string]error
	open    int
}

var (
	errRefused  = errors.New("connection refused")
	errServFail = &net.DNSError{Err: "server misbehaving", Name: "one.test", IsTemporary: true}
)

type socket struct {
	net.Conn
	network *network
	address string
}

func (s socket) Close() error {
	s.network.change(func() { s.network.open-- })
	return nil
}

func (n *network) change(f func()) {
	n.state.Lock()
	defer n.state.Unlock()
	f()
}

func (n *network) resolve(ctx context.Context, _ string) (addresses []net.IPAddr, err error) {
	var delay time.Duration
	n.change(func() {
		n.lookups++
		delay, err = n.delay, n.failure
		for _, ip := range n.answer {
			addresses = append(addresses, net.IPAddr{IP: net.ParseIP(ip)})
		}
	})
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(delay):
	}
	if err != nil {
		return nil, err
	}
	return addresses, nil
}

func (n *network) accept(ctx context.Context, address string) (conn net.Conn, err error) {
	var answers bool
	n.change(func() { err, answers = n.servers[address] })
	if !answers {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", address, err)
	}
	n.change(func() { n.open++ })
	return socket{network: n, address: address}, nil
}

// dial gives a dial 3 s, and returns the address that it has reached.
func (n *network) dial(address string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	conn, err := n.Dial(ctx, address)
	if err != nil {
		return "", err
	}
	return conn.(socket).address, conn.Close()
}

func (n *network) requireReaches(t *testing.T, want string, took time.Duration) {
	t.Helper()
	began := time.Now()
	got, err := n.dial("one.test:1")
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, took, time.Since(began))
}

// withNetwork runs a test in which one.test is 192.0.2.1, and 192.0.2.1 and 192.0.2.2 accept connections.
func withNetwork(t *testing.T, test func(*testing.T, *network)) {
	bubble.Test(t, func(t *testing.T) {
		n := &network{answer: []string{"192.0.2.1"}, servers: map[string]error{"192.0.2.1:1": nil, "192.0.2.2:1": nil}}
		n.Lookup, n.Connect = n.resolve, n.accept
		defer n.CancelLookups() // Otherwise synctest fails the tests that end during a lookup.
		test(t, n)
		require.Zero(t, n.open)
	})
}

func TestLookupOutlivesItsDialAndIsShared(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.delay = 5 * time.Second
		_, err := n.dial("one.test:1")
		require.EqualError(t, err, "dial tcp: lookup one.test: i/o timeout")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.True(t, err.(net.Error).Timeout()) //nolint:errorlint // callers of net.Dialer do the same
		n.requireReaches(t, "192.0.2.1:1", 2*time.Second)
		require.Equal(t, 1, n.lookups)
	})
}

func TestLastAddressIsTriedWhileLookupsFailOrHang(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.requireReaches(t, "192.0.2.1:1", 0)
		n.change(func() { n.failure = errServFail })
		n.requireReaches(t, "192.0.2.1:1", 0)
		n.change(func() { n.delay = time.Hour })
		n.requireReaches(t, "192.0.2.1:1", lookupGrace)
		n.requireReaches(t, "192.0.2.1:1", 0)

		n.change(func() { n.servers["192.0.2.1:1"] = errRefused })
		_, err := n.dial("one.test:1")
		require.EqualError(t, err, "dial tcp: lookup one.test: i/o timeout; at the last known address: 192.0.2.1:1: connection refused")
	})
}

func TestChangedAddressIsUsedAsSoonAsALookupReturnsIt(t *testing.T) {
	for name, c := range map[string]struct {
		delay time.Duration
		old   func(servers map[string]error)
	}{
		"the old address accepts": {lookupGrace / 2, func(map[string]error) {}},
		"the old address refuses": {2 * time.Second, func(s map[string]error) { s["192.0.2.1:1"] = errRefused }},
		"the old address hangs":   {2 * time.Second, func(s map[string]error) { delete(s, "192.0.2.1:1") }},
	} {
		t.Run(name, func(t *testing.T) {
			withNetwork(t, func(t *testing.T, n *network) {
				n.requireReaches(t, "192.0.2.1:1", 0)
				c.old(n.servers)
				n.delay, n.answer = c.delay, []string{"192.0.2.2"}
				n.requireReaches(t, "192.0.2.2:1", c.delay)
			})
		})
	}
}

func TestFailedLookupIsRepeatedWhileTheLastAddressHangs(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.requireReaches(t, "192.0.2.1:1", 0)
		delete(n.servers, "192.0.2.1:1")
		n.failure, n.answer = errServFail, []string{"192.0.2.2"}
		time.AfterFunc(lookupGrace/2, func() { n.change(func() { n.failure = nil }) })
		n.requireReaches(t, "192.0.2.2:1", lookupGrace)
	})
}

func TestNameThatNoLongerExistsLosesItsAddress(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.requireReaches(t, "192.0.2.1:1", 0)
		n.failure = &net.DNSError{Err: "no such host", Name: "one.test", IsNotFound: true}
		_, err := n.dial("one.test:1")
		require.EqualError(t, err, "dial tcp: lookup one.test: no such host")
		require.Empty(t, n.names)
	})
}

func TestEveryAddressOfANameIsTried(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.answer = []string{"192.0.2.9", "192.0.2.1", "2001:db8::1"}
		n.servers = map[string]error{"192.0.2.1:1": errRefused, "[2001:db8::1]:1": nil}
		n.requireReaches(t, "[2001:db8::1]:1", attemptDelay)

		n.servers["192.0.2.9:1"], n.servers["[2001:db8::1]:1"] = errRefused, errRefused
		_, err := n.dial("one.test:1")
		require.EqualError(t, err, "192.0.2.9:1: connection refused")
	})
}

func TestConnectionThatComesSecondIsClosed(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.answer = []string{"192.0.2.1", "192.0.2.2"}
		n.Connect = func(ctx context.Context, address string) (net.Conn, error) {
			time.Sleep(time.Second)
			return n.accept(ctx, address)
		}
		n.requireReaches(t, "192.0.2.1:1", time.Second+attemptDelay)
	})
}

func TestNumericAddressNeedsNoLookup(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		for _, address := range []string{"192.0.2.1:1", "[fe80::1%eth0]:1", ":1", "no-port"} {
			n.servers[address] = nil
			_, err := n.dial(address)
			require.NoError(t, err)
		}
		require.Zero(t, n.lookups)
	})
}

func TestOnlyTheLatestNamesAreRemembered(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.delay = time.Millisecond
		for i := range namesMax + 1 {
			_, err := n.dial(fmt.Sprintf("host%d.test:1", i))
			require.NoError(t, err)
		}
		require.Len(t, n.names, namesMax)
		require.NotContains(t, n.names, "host0.test")
	})
}

func TestAwaitLookupLeavesTimeToTheCaller(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.delay = 10 * time.Second
		_, err := n.dial("one.test:1")
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.False(t, AwaitLookup(ctx, err, time.Hour))
		require.False(t, AwaitLookup(t.Context(), err, time.Second))
		require.True(t, AwaitLookup(ctx, err, time.Hour))
		require.False(t, AwaitLookup(ctx, errRefused, time.Hour))
	})
}

func TestOnlyTheRefusalOfASuspectedAddressEndsTheDial(t *testing.T) {
	withNetwork(t, func(t *testing.T, n *network) {
		n.answer = []string{"192.0.2.9", "192.0.2.1", "192.0.2.2"}
		n.servers["192.0.2.1:1"] = syscall.ECONNREFUSED
		began := time.Now()
		_, err := n.Dial(Suspect(t.Context(), "192.0.2.1:1"), "one.test:1")
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
		require.Zero(t, time.Since(began))
		for _, other := range []string{"192.0.2.9:1", "192.0.2.77:1"} {
			conn, err := n.Dial(Suspect(t.Context(), other), "one.test:1")
			require.NoError(t, err)
			require.NoError(t, conn.Close())
		}
	})
}

package remote

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/dialer"
	"github.com/oarlock/oarlock/internal/wire"
)

// fakeServer sends its status in the given number of pages, each after a delay.
type fakeServer struct {
	knows      string // the address of another member
	own        string // the address that it announces
	pages      uint64
	delay      time.Duration
	helloDelay time.Duration
	drops      int // how many connections it closes at once
}

func (s *fakeServer) serve(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	responses := make(chan []byte, 2) // Like a real server, it keeps reading while it writes.
	defer close(responses)
	go func() {
		for out := range responses {
			conn.Write(out)
		}
	}()
	for r := wire.NewClientReader(conn, 1<<20, false); r.Fill() == nil; {
		raw, _ := r.Buffered()
		request, _, _ := wire.ParseClientRequest(raw)
		var result any = wire.ClientHello{
			Cluster: make([]byte, 16), Server: 1, StatusPages: s.pages > 0, Members: []wire.ClientAddress{{ID: 2, Address: s.knows}},
			PeerAddress: s.own,
		}
		if page := uint64(request.Group); request.Method != wire.MethodHello {
			clock.Sleep(ctx, s.delay)
			result = wire.ClientStatus{Groups: []wire.ClientGroup{{Group: page}}, Next: (page + 1) % (s.pages + 1)}
		} else {
			clock.Sleep(ctx, s.helloDelay)
		}
		out, _ := wire.AppendClientValue(nil, request.ID, result)
		responses <- out
	}
}

func surveyOf(t *testing.T, servers map[string]*fakeServer, first ...string) *Survey {
	dial := func(_ context.Context, address string) (net.Conn, error) {
		s := servers[address]
		if s == nil {
			return nil, net.ErrClosed
		}
		near, far := net.Pipe()
		s.drops--
		if s.drops >= 0 {
			return near, far.Close()
		}
		go s.serve(t.Context(), far)
		return near, nil
	}
	return &Survey{Question: Question{Dialer: Dialer{Dial: dial}, Timeout: 2 * time.Second}, Addresses: first, Discover: EveryMember}
}

func TestSurveyAsksEachAddressOnceAndKeepsTheOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := surveyOf(t, map[string]*fakeServer{"hung": {delay: time.Hour}, "a": {knows: "b"}, "b": {knows: "a", drops: 2}}, "hung", "a", "down")
		s.Repeat = true
		var got []string
		for _, a := range s.All(t.Context()) {
			got = append(got, fmt.Sprint(a.Address, " ", a.Dialed, a.Err == nil))
		}
		require.Equal(t, []string{"hung true false", "a true true", "down false false", "b true true"}, got)
	})
}

func TestSurveyThatHasEnoughWaitsOnlyForServersThatSendPages(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		servers := map[string]*fakeServer{"a": {}, "hung": {delay: time.Hour}, "large": {pages: 5, delay: time.Second}}
		for other, want := range map[string]time.Duration{"hung": time.Millisecond, "large": 5 * time.Second} {
			s, began := surveyOf(t, servers, "a", other), time.Now()
			for a := range s.Answers(t.Context()) {
				require.NoError(t, a.Err)
				require.Len(t, a.Status.Groups, int(max(1, servers[a.Address].pages)))
				s.EndWithin(time.Millisecond)
			}
			require.Equal(t, want, time.Since(began))
		}
	})
}

func TestQuestionWaitsForASlowLookupUnlessItIsStrict(t *testing.T) {
	for _, c := range []struct {
		question Question
		answered bool
	}{
		{Question{}, true},
		{Question{Timeout: 2 * time.Second}, true},
		{Question{Timeout: 2 * time.Second, Strict: true}, false},
		{Question{Timeout: 20 * time.Second, Strict: true}, true},
	} {
		bubble.Test(t, func(t *testing.T) {
			tcp := &dialer.Dialer{
				Connect: surveyOf(t, map[string]*fakeServer{"192.0.2.1:1": {}}).Dialer.Dial,
				Lookup: func(ctx context.Context, _ string) ([]net.IPAddr, error) {
					clock.Sleep(ctx, 5*time.Second)
					return []net.IPAddr{{IP: net.IPv4(192, 0, 2, 1)}}, nil
				},
			}
			defer tcp.CancelLookups()
			c.question.Dialer.Dial = tcp.Dial
			err := c.question.Ask(t.Context(), "one.test:1").Err
			require.Equal(t, c.answered, err == nil, "%+v: %v", c.question, err)
		})
	}
}

func TestQuestionReachesADistantServerWheneverItsLookupEnds(t *testing.T) {
	for _, timeout := range []time.Duration{0, 2 * time.Second, 5 * time.Second} {
		for lookupTime := 50 * time.Millisecond; lookupTime < LookupWait; lookupTime += 200 * time.Millisecond {
			bubble.Test(t, func(t *testing.T) {
				connect := surveyOf(t, map[string]*fakeServer{"192.0.2.1:1": {}}).Dialer.Dial
				tcp := &dialer.Dialer{
					Connect: func(ctx context.Context, address string) (net.Conn, error) {
						if !clock.Sleep(ctx, 700*time.Millisecond) {
							return nil, ctx.Err()
						}
						return connect(ctx, address)
					},
					Lookup: func(ctx context.Context, _ string) ([]net.IPAddr, error) {
						clock.Sleep(ctx, lookupTime)
						return []net.IPAddr{{IP: net.IPv4(192, 0, 2, 1)}}, nil
					},
				}
				defer tcp.CancelLookups()
				q := Question{Dialer: Dialer{Dial: tcp.Dial}, Timeout: timeout}
				require.NoError(t, q.Ask(t.Context(), "one.test:1").Err, "timeout %v, lookup of %v", timeout, lookupTime)
			})
		}
	}
}

func TestEachAnswerRestartsTheTimeoutUpToTheUsersLimit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		q := surveyOf(t, map[string]*fakeServer{"far": {helloDelay: 1500 * time.Millisecond, delay: 1500 * time.Millisecond}}).Question
		require.NoError(t, q.Ask(t.Context(), "far").Err)
		q.Limit = 2500 * time.Millisecond
		a := q.Ask(t.Context(), "far")
		require.ErrorIs(t, a.Err, context.DeadlineExceeded)
		require.Equal(t, q.Limit, a.Took)
	})
}

func TestQuestionIsNotRepeatedForEverIfEachDialSucceeds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		q := surveyOf(t, map[string]*fakeServer{"closing": {drops: 1000}}).Question
		q.Repeat = true
		require.Error(t, q.Ask(t.Context(), "closing").Err)
	})
}

func TestSurveyThatHasEnoughWaitsForADistantServer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const roundTrip = 700 * time.Millisecond
		s := surveyOf(t, map[string]*fakeServer{"near": {}, "far": {helloDelay: roundTrip, delay: roundTrip}}, "near", "far")
		var answered []string
		for a := range s.Answers(t.Context()) {
			answered = append(answered, a.Address)
			s.EndWithin(slowServerWait)
		}
		require.Equal(t, []string{"near", "far"}, answered)
	})
}

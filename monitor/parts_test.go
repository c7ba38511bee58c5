package monitor

import (
	"bufio"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestEveryKindOfEventIsASentence(t *testing.T) {
	t.Parallel()
	for kind := server.EventRole; kind.String() != "event"; kind++ {
		for _, err := range []error{nil, errors.New("the cause")} {
			e := server.Event{Kind: kind, Server: 2, Index: 7, Err: err}
			require.NotEqual(t, kind.String(), describeKind(e, 1), "the kind needs a case in describeKind")
			require.Regexp(t, `^[A-Z0-9].* .*[^.]\.$`, describeEvent(e, 1))
		}
	}
	require.Equal(t, "Server 2 is the leader of term 4.", describeEvent(server.Event{Kind: server.EventLeader, Server: 2, Term: 4}, 1))
	require.Equal(t, "A problem ended: it works.", describeEvent(server.Event{Kind: server.EventProblem, Err: wire.KindResolved.Mark(errors.New("resolved: it works"))}, 1))
}

func TestQuantileLiesInTheBucketOfTheTrueValue(t *testing.T) {
	t.Parallel()
	seed := testcluster.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	for range 200 {
		took := server.Status{}.Latency.Disk
		var buckets []int
		for range 1 + r.IntN(300) {
			b := r.IntN(1 + r.IntN(len(took.Buckets)-1))
			took.Buckets[b]++
			buckets = append(buckets, b)
		}
		slices.Sort(buckets)
		for _, percent := range []int{50, 99} {
			// If the rank is a whole number, the values on both sides of it are right.
			lower, _ := took.Limit(buckets[(len(buckets)*percent-1)/100] - 1)
			upper, _ := took.Limit(buckets[len(buckets)*percent/100])
			got := quantile(float64(percent)/100, took.Buckets[:], took.Limit)
			require.True(t, lower.Seconds() <= got && got <= upper.Seconds()*1.000001, "seed %d: %v is not in %v to %v", seed, got, lower, upper)
		}
	}
}

func TestLinksLeadToTheMachineOfTheMember(t *testing.T) {
	t.Parallel()
	for _, c := range [][3]string{
		{"127.0.0.1:7191", "127.0.0.1:4501", "http://127.0.0.1:7191/"},
		{"127.0.0.1:7191", "localhost:4501", "http://127.0.0.1:7191/"},
		{"127.0.0.1:7190", "db2:4501", ""},
		{"[::]:7190", "db2:4501", "http://db2:7190/"},
		{"0.0.0.0:7190", "[fd00::2]:4501", "http://[fd00::2]:7190/"},
		{"10.1.0.2:7190", "10.0.0.2:4501", "http://10.1.0.2:7190/"},
		{"0.0.0.0:7190", "", ""},
		{"javascript:alert(1)", "db2:4501", ""},
		{"", "db2:4501", ""},
	} {
		require.Equal(t, c[2], pageURL(c[0], c[1]), "%q", c)
	}
}

func TestHealthCheckIsAnsweredWhileOthersHoldConnections(t *testing.T) {
	t.Parallel()
	const get = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
	for name, request := range map[string]string{"idle": get, "running": "GET /wait HTTP/1.1\r\nHost: localhost\r\n\r\n"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
			port, err := OpenPort(c.Server(1), "0", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/wait" {
					<-r.Context().Done()
				}
			}), nil)
			require.NoError(t, err)
			defer port.Close()
			send := func(text string) net.Conn {
				conn, err := net.Dial("tcp", port.Addr().String())
				require.NoError(t, err)
				t.Cleanup(func() { conn.Close() })
				_, err = io.WriteString(conn, text)
				require.NoError(t, err)
				return conn
			}
			for range connectionsMax + 8 {
				send(request)
			}
			probe := send(get)
			require.NoError(t, probe.SetDeadline(time.Now().Add(30*time.Second))) // An idle connection lasts a minute.
			response, err := http.ReadResponse(bufio.NewReader(probe), nil)
			require.NoError(t, err)
			require.Equal(t, http.StatusOK, response.StatusCode)
		})
	}
}

func TestConnectionWithoutARequestIsClosedBeforeARunningOne(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		table := &connectionTable{open: make(map[net.Conn]connectionState)}
		var last net.Conn
		for i := range connectionsMax {
			time.Sleep(time.Minute)
			last, _ = net.Pipe()
			table.setState(last, http.StateNew)
			if i < connectionsMax-1 {
				table.setState(last, http.StateActive)
			}
		}
		require.NoError(t, last.SetDeadline(time.Time{}), "it has time to send its request")
		time.Sleep(time.Second)
		require.ErrorIs(t, last.SetDeadline(time.Time{}), io.ErrClosedPipe)
		table.mu.Lock()
		defer table.mu.Unlock()
		require.Len(t, table.open, connectionsMax-1)
	})
}

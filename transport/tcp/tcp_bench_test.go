package tcp_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

// countingHandler reports the number of messages in each call of Receive.
type countingHandler struct {
	recorder
	counts chan int
}

func (c *countingHandler) Receive(messages []raft.Message) { c.counts <- len(messages) }

// heartbeatResponder responds to heartbeats like a follower.
type heartbeatResponder struct {
	recorder
	transport *tcp.Transport
	answers   []raft.Message
}

func (a *heartbeatResponder) Receive(messages []raft.Message) {
	a.answers = a.answers[:0]
	for _, m := range messages {
		a.answers = append(a.answers, raft.Message{
			Type: raft.MessageHeartbeatResponse, Group: m.Group, From: m.To, To: m.From, Term: m.Term, Round: m.Round,
		})
	}
	a.transport.Send(a.answers)
}

func newBenchTransport(b *testing.B, id raft.ServerID) *tcp.Transport {
	b.Helper()
	listener := testcluster.Listen(b)
	t, err := tcp.New(tcp.Options{Local: localOf(id), Listener: listener})
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, t.Close()) })
	return t
}

func connectPair(b *testing.B, near, far *tcp.Transport, nearHandler, farHandler transport.Handler) {
	b.Helper()
	require.NoError(b, near.Start(nearHandler))
	require.NoError(b, far.Start(farHandler))
	near.SetPeers([]raft.Member{member(2, far.Address())})
	far.SetPeers([]raft.Member{member(1, near.Address())})
	for _, t := range []*tcp.Transport{near, far} {
		eventually(b, "the connection", func() bool { return t.Status().Peers[0].Connected })
	}
}

// BenchmarkHeartbeatRoundTrip measures a heartbeat and its response over loopback, including the work of both
// transports.
func BenchmarkHeartbeatRoundTrip(b *testing.B) {
	near, far := newBenchTransport(b, 1), newBenchTransport(b, 2)
	c := &countingHandler{counts: make(chan int, 100)}
	connectPair(b, near, far, c, &heartbeatResponder{transport: far})
	messages := []raft.Message{heartbeat(1, 2)}
	b.ReportAllocs()
	for b.Loop() {
		near.Send(messages)
		<-c.counts
	}
}

// BenchmarkAppends keeps up to 64 appends in flight. Each has one block, the size of 64 entries of 128 bytes or of 1
// MiB.
func BenchmarkAppends(b *testing.B) {
	for _, size := range []int{64 * 130, 1 << 20} {
		b.Run(fmt.Sprintf("bytes=%d", size), func(b *testing.B) {
			near, far := newBenchTransport(b, 1), newBenchTransport(b, 2)
			c := &countingHandler{counts: make(chan int, 1000)}
			connectPair(b, near, far, &recorder{}, c)
			messages := []raft.Message{appendOf(1, 2, 5, size-raft.BlockHeaderSize-5)}
			eventually(b, "the entries lane", func() bool {
				near.Send(messages)
				return len(c.counts) > 0
			})
			b.SetBytes(int64(size))
			b.ReportAllocs()
			b.ResetTimer()
			underWay := 0
			for range b.N {
				near.Send(messages)
				for underWay++; underWay >= 64; {
					underWay -= <-c.counts
				}
			}
		})
	}
}

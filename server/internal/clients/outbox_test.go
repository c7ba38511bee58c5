package clients

import (
	"bytes"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestOutboxKeepsBytesInOrderAndCountsThem(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var o outbox
		var want, got []byte
		take := func() {
			o.seal()
			if o.bytes != len(want)-len(got) {
				t.Fatalf("counts %d bytes, holds %d", o.bytes, len(want)-len(got))
			}
			for pieces := o.pieces; len(pieces) > 0; {
				var some [][]byte
				some, pieces = splitPieces(nil, pieces, rapid.IntRange(1, 100_000).Draw(t, "write"))
				got = append(got, bytes.Join(some, nil)...)
			}
			o.reset()
		}
		for k := range rapid.IntRange(0, 40).Draw(t, "answers") {
			answer := bytes.Repeat([]byte{byte(k + 1)}, rapid.SampledFrom([]int{0, 1, 90, 5_000, 20_000, 70_000}).Draw(t, "size"))
			want = append(want, answer...)
			switch rapid.IntRange(0, 2).Draw(t, "how") {
			case 0:
				o.appendWith(func(b []byte) []byte { return append(b, answer...) })
			case 1:
				o.commit(append(o.reserve(len(answer)), answer...))
			default:
				o.addWithoutCopy(answer)
			}
			if rapid.IntRange(0, 5).Draw(t, "write now") == 0 {
				take()
			}
		}
		take()
		if !bytes.Equal(want, got) {
			t.Fatal("the output differs from the input")
		}
	})
}

// onlyConnection returns the Service's single connection.
func onlyConnection(c *Service) *connection {
	c.mu.Lock()
	defer c.mu.Unlock()
	for k := range c.conns {
		return k
	}
	return nil
}

func (k *connection) lockedUnreadBytes() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.unreadBytes()
}

func TestResponsesBeingWrittenCountAsUnread(t *testing.T) {
	const unreadBytesMax, result, n = 100_000, 30_000, 20
	withService(t, Options{UnreadBytesMax: unreadBytesMax}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.hold = true
		f.result = make([]byte, result)
		v := connectClient(t, c)
		for id := range uint32(n) {
			v.send(proposeRequest(id, "x"))
		}
		synctest.Wait()
		for range n {
			f.release(1)
			synctest.Wait() // the writer has taken the output and is blocked on the client
		}
		require.Greater(t, onlyConnection(c).lockedUnreadBytes(), unreadBytesMax-result)
		require.LessOrEqual(t, onlyConnection(c).lockedUnreadBytes(), unreadBytesMax+n*requestOverhead)
		whole := 0
		for range n {
			r := v.receive()
			if r.Err != nil {
				require.ErrorIs(t, r.Err, wire.ErrUnknown)
				continue
			}
			b, err := r.ClientBytes()
			require.NoError(t, err)
			require.Len(t, b, result)
			whole++
		}
		require.Equal(t, unreadBytesMax/result, whole)
		synctest.Wait()
		require.Zero(t, onlyConnection(c).lockedUnreadBytes())
	})
}

func TestPendingRequestsCountWithTheirEstimatedResponseSize(t *testing.T) {
	withService(t, Options{UnreadBytesMax: 1 << 20}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.hold = true
		v := connectClient(t, c)
		ask := func(ids ...uint32) {
			go func() {
				for _, id := range ids {
					r := proposeRequest(id, "x")
					if _, err := v.conn.Write(wire.AppendClientRequest(nil, &r)); err != nil {
						return
					}
				}
			}()
			synctest.Wait()
		}
		answer := func(n int) {
			f.release(n)
			for range n {
				require.NoError(t, v.receive().Err)
			}
			synctest.Wait()
		}
		many := make([]uint32, 100)
		ask(many...)
		require.Equal(t, 100, f.heldCount(), "small responses cause no backpressure")
		answer(100)

		f.result = make([]byte, 200_000)
		for range 3 {
			ask(1)
			answer(1)
		}
		ask(many...)
		require.LessOrEqual(t, f.heldCount(), 4, "more responses would exceed half of the limit")
		require.Positive(t, f.heldCount())
		f.result = []byte("short")
		for answered := 0; answered < 100; {
			n := f.heldCount()
			require.Positive(t, n)
			answer(n)
			answered += n
		}
		ask(many...)
		require.Equal(t, 100, f.heldCount(), "the estimate shrinks again")
		answer(100)
	})
}

func TestResultAboveTheUnreadLimitReachesAClientThatReads(t *testing.T) {
	withService(t, Options{UnreadBytesMax: 1000}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.result = bytes.Repeat([]byte{7}, 1<<20)
		v := connectClient(t, c)
		for id := range uint32(3) {
			r := v.roundTrip(wire.ClientRequest{ID: id, Method: wire.MethodQuery, Group: 1})
			b, err := r.ClientBytes()
			require.NoError(t, err)
			require.True(t, bytes.Equal(f.result, b))
			synctest.Wait()
		}
	})
}

func TestFullQueueRefusesALargeCommandBeforeItIsCopied(t *testing.T) {
	withService(t, Options{}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.full = true
		v := connectClient(t, c)
		require.ErrorIs(t, v.roundTrip(proposeRequest(1, string(make([]byte, 50_000)))).Err, wire.ErrBusy)
		require.Zero(t, f.submitted)
		f.full = false
		require.NoError(t, v.roundTrip(proposeRequest(2, string(make([]byte, 50_000)))).Err)
		require.Equal(t, 1, f.submitted)
	})
}

func TestLargeResultIsSentAlthoughAPingResponseIsUnread(t *testing.T) {
	withService(t, Options{UnreadBytesMax: 1000}, func(t *testing.T, f *fakeBackend, c *Service) {
		f.result = bytes.Repeat([]byte{7}, 5000)
		v := connectClient(t, c)
		v.send(wire.ClientRequest{ID: 1, Method: wire.MethodPing}, proposeRequest(2, "x"))
		synctest.Wait()
		require.NoError(t, v.receive().Err)
		require.NoError(t, v.receive().Err)
	})
}

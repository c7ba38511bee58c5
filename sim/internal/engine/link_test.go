package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A heartbeat follows a large entry. It must wait for the shared buffer, but not for the rest of the entry.
func TestLinkDelaysAHeartbeatByItsBufferAndKeepsEachStreamInOrder(t *testing.T) {
	for _, buffered := range []time.Duration{0, 2 * time.Second} {
		w := newWorld(&Plan{Groups: 1, environment: &environment{
			bytesPerSecond: megabit, roundTrip: 600 * time.Millisecond, bufferBytes: int(buffered.Seconds()) * megabit, uniform: true, scale: 10,
		}})
		from, to := w.addHost(1), w.addHost(2)
		from.up, to.up = true, true
		var arrivals [3]time.Duration
		send := func(k int, s stream, bytes int) {
			from.linkTo(to).send(s, bytes, func() { arrivals[k] = w.now - startTime }, func() { t.Error("a frame was lost") })
		}
		send(0, streamEntries, megabit)
		send(1, streamEntries, 0)
		send(2, streamControl, 0)
		w.runUntil(w.now + time.Minute)
		require.InDelta(t, 10.3, arrivals[0].Seconds(), 0.03)
		require.GreaterOrEqual(t, arrivals[1], arrivals[0])
		require.InDelta(t, buffered.Seconds()+0.3, arrivals[2].Seconds(), 0.03)
	}
}

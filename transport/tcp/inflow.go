package tcp

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/transport"
)

// A link is full if a reader spends most of its time waiting for the rest of a frame. Small messages on the other
// connections may then wait in the same queue, for example in a tunnel or a proxy (design/consensus.md#congestion).

const (
	// fullWait is how long a reader must have waited inside frames before it reports a full link.
	fullWait = 50 * time.Millisecond
	// congestedSilence is how long the control connection must be silent before a full link counts as congested. It is
	// also the least time between two calls of Congested.
	congestedSilence = 100 * time.Millisecond

	// The rate of a link is known once it has been full for ratePeriodMin, in at least rateReportsMin reports. A single
	// stall is an outage, and says nothing about the rate. After rateMemory without a report, the rate is forgotten.
	ratePeriodMin  = 2 * time.Second
	rateReportsMin = 8
	rateMemory     = 30 * time.Second
)

// inflow watches the bytes that arrive from one server, on all connections. Its times count from Transport.createdAt.
type inflow struct {
	transport *Transport
	from      peerKey
	readers   int          // Transport.mu guards readers.
	controlAt atomic.Int64 // controlAt is when bytes last arrived on the server's control connection.

	mu          sync.Mutex
	fullAt      time.Duration // fullAt is the time of the last report of a full link.
	fullBytes   int64         // fullBytes counts the bytes of all reports.
	congestedAt time.Duration
	recent      fullPeriod
}

// fullPeriod adds up reports of a full link.
type fullPeriod struct {
	reports int
	bytes   int64
	time    time.Duration
}

// recordFull records that the given bytes have taken the time waited, and reports whether the link is congested.
func (f *inflow) recordFull(now, waited time.Duration, bytes int64) (congested bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if now-f.fullAt > rateMemory {
		f.recent = fullPeriod{}
	}
	if r := f.recent; r.time > rateMemory && r.reports > 2*rateReportsMin { // Let the rate follow a link that changes.
		f.recent = fullPeriod{reports: r.reports / 2, bytes: r.bytes / 2, time: r.time / 2}
	}
	f.recent.reports++
	f.recent.bytes += bytes
	f.recent.time += min(waited, now-f.fullAt) // Two connections that wait at the same time share the link.
	f.fullAt, f.fullBytes = now, f.fullBytes+bytes
	if now-max(f.congestedAt, time.Duration(f.controlAt.Load())) < congestedSilence {
		return false
	}
	f.congestedAt = now
	return true
}

// lastFull returns when the link was last full, or zero, and how many bytes it has carried while it was full.
func (f *inflow) lastFull() (at time.Duration, bytes int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fullAt, f.fullBytes
}

// rate returns the value of transport.PeerStatus.FullRate.
func (f *inflow) rate(now time.Duration) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if now-f.fullAt > rateMemory || f.recent.time < ratePeriodMin || f.recent.reports < rateReportsMin {
		return 0
	}
	return max(1, int64(float64(f.recent.bytes)/f.recent.time.Seconds()))
}

func (f *inflow) reportCongestion() {
	t := f.transport
	if h, ok := t.handler.(transport.CongestionHandler); ok && t.ctx.Err() == nil {
		defer t.recoverHandlerPanic("Congested", f.from.id, nil)
		h.Congested(f.from.id, f.from.store)
	}
}

// connReader reads a connection for a wire.FrameReader. Between watch and release, a read fails if nothing has moved
// for IdleTimeout. Only the goroutine that reads may use it.
type connReader struct {
	conn    net.Conn
	frames  *wire.FrameReader
	flow    *inflow // flow is nil during the handshake, which has its own deadline.
	control bool    // control is true if the connection carries the server's heartbeats.

	deadline time.Time // the read deadline that conn has

	// The reader has waited inside frames for the time waited, and received bytes, since the time since.
	since, waited time.Duration
	bytes         int64
}

func newConnReader(conn net.Conn) *connReader {
	r := &connReader{conn: conn}
	r.frames = wire.NewFrameReader(r, wire.HandshakeBytesMax)
	return r
}

// watch ends the handshake with a server. The caller must call release after the last read.
func (r *connReader) watch(t *Transport, from wire.PeerIdentity, lane wire.Lane) {
	r.frames.SetBytesMax(frameBytesMax(lane, t.options.Local))
	t.mu.Lock()
	defer t.mu.Unlock()
	key := peerKey{from.Server, from.Store}
	if t.inflows[key] == nil {
		t.inflows[key] = &inflow{transport: t, from: key}
	}
	r.flow = t.inflows[key]
	r.flow.readers++
}

func (r *connReader) release() {
	t := r.flow.transport
	t.mu.Lock()
	defer t.mu.Unlock()
	r.flow.readers--
	if r.flow.readers == 0 {
		delete(t.inflows, r.flow.from)
	}
}

func (r *connReader) Read(p []byte) (int, error) {
	if r.flow == nil {
		return r.conn.Read(p)
	}
	t := r.flow.transport
	start := time.Now()
	began := start.Sub(t.createdAt)
	if r.control {
		r.flow.controlAt.Store(int64(began)) // Each read follows the arrival of the previous bytes.
	}
	n, err := r.readWhileMoving(p, start)
	if n > 0 && !r.control && r.frames.InFrame() {
		r.recordWait(began, time.Since(t.createdAt), n)
	}
	return n, err
}

// readWhileMoving reads with a deadline. It extends the deadline while the server's other connections fill the link,
// because this one's keepalives may wait behind their frames. No queue holds more than the server may have in flight.
func (r *connReader) readWhileMoving(p []byte, start time.Time) (int, error) {
	t := r.flow.transport
	// Moving the deadline for each message is costly. If an earlier one ends this read, the loop waits for the rest.
	if r.deadline.Sub(start) > t.options.IdleTimeout/2 {
		if n, err := r.conn.Read(p); n > 0 || err == nil || !isTimeout(err) || time.Now().Before(r.deadline) {
			return n, err
		}
	}
	bytesMax := int64(-1)
	for deadline := start.Add(t.options.IdleTimeout); ; {
		r.deadline = deadline
		if err := r.conn.SetReadDeadline(deadline); err != nil {
			return 0, err
		}
		n, err := r.conn.Read(p)
		if n > 0 || err == nil || !isTimeout(err) || time.Now().Before(deadline) {
			return n, err
		}
		fullAt, bytes := r.flow.lastFull()
		if bytesMax < 0 {
			bytesMax = bytes + int64(t.options.EntriesBytesMax)
		}
		deadline = t.createdAt.Add(fullAt + t.options.IdleTimeout)
		if !deadline.After(time.Now()) || bytes > bytesMax {
			return 0, err
		}
	}
}

// recordWait records a read that has waited for more of a frame.
func (r *connReader) recordWait(began, now time.Duration, bytes int) {
	if began-r.since > 2*r.waited { // The link has been idle for most of the time.
		r.since = began
		r.waited, r.bytes = 0, 0
	}
	r.waited += now - began
	r.bytes += int64(bytes)
	if r.waited < fullWait {
		return
	}
	congested := r.flow.recordFull(now, r.waited, r.bytes)
	r.waited, r.bytes = 0, 0
	if congested {
		r.flow.reportCongestion()
	}
}

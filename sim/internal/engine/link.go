package engine

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// stream is one of the three connections that package tcp keeps between two servers.
type stream uint8

const (
	streamControl stream = iota
	streamEntries
	streamChunks
	streamCount
)

const (
	frameHeaderBytes = 100
	// A link sends packets of packetBytesMin, or of what it carries in packetTime if that is more. Larger packets need fewer
	// events.
	packetBytesMin = 1500
	packetTime     = 10 * time.Millisecond
	// streamBytesMax is the default limit of package tcp for the entries that wait for a connection.
	streamBytesMax = 64 << 20
)

// link carries the bytes from one host to another in a slow environment. The streams take turns to put a packet into the
// link's buffer, from which the packets leave in order.
type link struct {
	from, to       *host
	bytesPerSecond int // 0: unlimited
	delay          time.Duration
	bufferTime     time.Duration // the time that a full buffer needs to drain

	waiting      [streamCount][]frame // the frames that have not completely entered the buffer
	waitingBytes [streamCount]int
	underWay     [streamCount]int // the number of frames that are waiting, in the buffer or on the wire
	turn         stream
	drainedAt    time.Duration // the time at which the buffer will be empty
	blocked      bool          // the buffer is full, and fill is scheduled

	readers [streamCount]streamReader
	// noticedAt is when the receiver last got a packet of the control stream, or reported congestion.
	noticedAt time.Duration
}

// These values and streamReader.receive mirror how package tcp detects congestion (design/consensus.md#congestion).
const (
	fullWait         = 50 * time.Millisecond
	congestedSilence = 100 * time.Millisecond
)

// streamReader is the receiving end of a stream.
type streamReader struct {
	inFrame bool // the last packet has ended inside a frame
	readAt  time.Duration
	// The reader has waited inside frames for the time waited, since the time since.
	since, waited time.Duration
}

// receive records a packet, and reports whether the reader has spent most of its time waiting inside frames.
func (r *streamReader) receive(now time.Duration, endsInFrame bool) (full bool) {
	began, inFrame := r.readAt, r.inFrame
	r.readAt, r.inFrame = now, endsInFrame
	if !inFrame {
		return false
	}
	if began-r.since > 2*r.waited {
		r.since, r.waited = began, 0
	}
	r.waited += now - began
	if r.waited < fullWait {
		return false
	}
	r.waited = 0
	return true
}

// frame is a message, or a request or response for a snapshot chunk.
type frame struct {
	bytes int // the bytes that have not entered the buffer yet
	// runs identifies the processes at both ends. A restart of either breaks the connection.
	runs         [2]raft.RunID
	arrive, lose func()
}

// timeOnLink returns the time that a link needs to send bytes.
func timeOnLink(bytes, bytesPerSecond int) time.Duration {
	if bytesPerSecond == 0 {
		return 0
	}
	return time.Duration(bytes) * time.Second / time.Duration(bytesPerSecond)
}

// linkTo returns the link to another host. The plan must have an environment.
func (h *host) linkTo(to *host) *link {
	if l := h.links[to]; l != nil {
		return l
	}
	p := h.world.plan
	// Distance belongs to a host, so that no detour is shorter than the direct link.
	e, distance := p.environment, max(p.distance(h.number), p.distance(to.number))
	l := &link{
		from: h, to: to, bytesPerSecond: int(float64(e.bytesPerSecond) / p.slowness(1<<16+h.number<<8+to.number)),
		delay: p.DelayMax/20 + time.Duration(float64(e.roundTrip/2)*distance),
	}
	l.bufferTime = timeOnLink(e.bufferBytes, l.bytesPerSecond)
	h.links[to] = l
	return l
}

// send queues a frame with a payload of the given size. It later calls either arrive or lose.
func (l *link) send(s stream, payloadBytes int, arrive, lose func()) {
	bytes := frameHeaderBytes + payloadBytes*l.from.world.plan.environment.scale
	if l.waitingBytes[s] > 0 && l.waitingBytes[s]+bytes > streamBytesMax {
		lose()
		return
	}
	l.waiting[s] = append(l.waiting[s], frame{bytes, l.runs(), arrive, lose})
	l.waitingBytes[s] += bytes
	l.underWay[s]++
	if !l.blocked {
		l.fill()
	}
}

func (l *link) runs() [2]raft.RunID { return [2]raft.RunID{l.from.run, l.to.run} }

// fill moves packets into the buffer until it is full or nothing waits.
func (l *link) fill() {
	w := l.from.world
	l.blocked = false
	for l.waitingBytes != [streamCount]int{} {
		if freeAt := l.drainedAt - l.bufferTime; freeAt > w.now {
			l.blocked = true
			w.at(freeAt, l.fill)
			return
		}
		l.turn = (l.turn + 1) % streamCount
		l.sendPacket(l.turn)
	}
}

// sendPacket moves one packet of a stream into the buffer, and schedules its arrival.
func (l *link) sendPacket(s stream) {
	w := l.from.world
	capacity := streamBytesMax
	if l.bytesPerSecond > 0 {
		capacity = max(packetBytesMin, l.bytesPerSecond/int(time.Second/packetTime))
	}
	var completed []frame
	size, endsInFrame := 0, false
	for len(l.waiting[s]) > 0 && size < capacity {
		f := &l.waiting[s][0]
		if !l.from.up || !l.to.up || f.runs != l.runs() || w.net.isCut(l.from.number, l.to.number) {
			l.waitingBytes[s] -= f.bytes
			l.underWay[s]--
			w.after(0, f.lose)
			l.waiting[s] = l.waiting[s][1:]
			continue
		}
		n := min(f.bytes, capacity-size)
		size += n
		f.bytes -= n
		l.waitingBytes[s] -= n
		endsInFrame = f.bytes > 0
		if !endsInFrame {
			completed = append(completed, *f)
			l.waiting[s] = l.waiting[s][1:]
		}
	}
	if size == 0 {
		return
	}
	l.drainedAt = max(l.drainedAt, w.now) + timeOnLink(size, l.bytesPerSecond)
	w.at(l.drainedAt+l.delay, func() { l.receivePacket(s, completed, endsInFrame) })
}

// receivePacket delivers the frames that a packet completes, and reports congestion.
func (l *link) receivePacket(s stream, completed []frame, endsInFrame bool) {
	now := l.to.world.now
	switch {
	case s == streamControl:
		l.noticedAt = now
	case l.readers[s].receive(now, endsInFrame) && now-l.noticedAt >= congestedSilence:
		l.noticedAt = now
		l.reportCongestion()
	}
	l.underWay[s] -= len(completed)
	for _, f := range completed {
		f.arrive()
	}
}

// reportCongestion notifies the receiving server, and sends its receipt.
func (l *link) reportCongestion() {
	h, w := l.to, l.to.world
	if !h.up || h.shared == nil || h.pausedUntil > w.now || w.net.isCut(l.from.number, h.number) {
		return
	}
	w.countSituation(sawCongestion)
	receipt := h.shared.Congested(h.localTime(), l.from.member())
	w.net.send(h, &receipt)
}

// carry calls arrive after a frame has travelled from one host to another. In a slow environment, it calls lose instead
// if the frame's connection breaks.
func (n *network) carry(from, to *host, s stream, payloadBytes int, arrive, lose func()) {
	w := n.world
	if w.plan.environment == nil {
		w.after(n.delay()+n.sick.delayFrom(from), arrive)
		return
	}
	from.linkTo(to).send(s, payloadBytes, func() {
		to.economy.receivedBytes += payloadBytes
		if chance(w.netRand, n.delayRate) {
			w.after(randomDuration(w.netRand, 4*w.plan.ElectionTimeoutMax), arrive)
			return
		}
		arrive()
	}, lose)
}

// streamOf returns the stream that carries a message.
func streamOf(m *raft.Message) stream {
	if m.Type == raft.MessageAppendRequest {
		return streamEntries
	}
	return streamControl
}

// exchangesChunks reports whether a slow link is carrying a chunk, or a request for one, between two hosts.
func (h *host) exchangesChunks(peer *host) bool {
	return h.world.plan.environment != nil && h.linkTo(peer).underWay[streamChunks]+peer.linkTo(h).underWay[streamChunks] > 0
}

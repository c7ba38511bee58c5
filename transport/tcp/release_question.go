package tcp

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// A peer whose handshake names no release runs 0.10.0, or a release that must be refused. The transport asks each process
// run of such a peer, and exchanges no other message with it until the answer arrives. This file is needed only while
// wire.PeerReleaseMin is 0.10.0.

const (
	// questionInterval is the time between two questions. The peer drops its answer while it has no connection to this server.
	questionInterval = 20 * time.Millisecond
	// heldBytesMax limits the messages that wait for the answer on one connection.
	heldBytesMax = 1 << 20
)

var errReleaseUnknown = errors.New("the server has not reported its release, which needs a connection in each direction")

// releaseVerdict says whether the release of a process run is accepted.
type releaseVerdict struct {
	known   chan struct{} // known is closed, with Transport.mu held, once refusal is final.
	refusal error         // refusal is nil if the release is accepted.
}

func (v *releaseVerdict) isKnown() bool {
	select {
	case <-v.known:
		return true
	default:
		return false
	}
}

// needsQuestion reports whether the sender of a handshake must be asked for its release.
func (t *Transport) needsQuestion(from wire.PeerIdentity) bool {
	_, isServer := t.handler.(releaseHandler)
	return isServer && from.Release == ""
}

// checkAnsweredRelease returns the refusal of a run that has answered with an outdated release. The run's further handshakes
// fail with it, so that the peer logs the reason too. The caller holds mu.
func (t *Transport) checkAnsweredRelease(from wire.PeerIdentity) error {
	// Without a run id, the peer could have restarted with another release.
	if r, refused := t.releaseRefusals[from.Server]; refused && r.peer == from && from.Run != 0 {
		return r.err
	}
	return nil
}

// acceptRelease lets the messages of a run pass, unless it has a verdict already. The caller holds mu.
func (t *Transport) acceptRelease(peer raft.ServerID, r *peerRun) {
	if !r.verdict.isKnown() {
		close(r.verdict.known)
		delete(t.releaseRefusals, peer)
	}
}

// judgeAnswer accepts or refuses the run that has answered with the given version.
func (t *Transport) judgeAnswer(from wire.PeerIdentity, r *peerRun, version string) {
	t.mu.Lock()
	if r.verdict.isKnown() || !wire.IsOutdated(version) {
		t.acceptRelease(from.Server, r)
		t.mu.Unlock()
		return
	}
	refusal := wire.RefuseRelease(t.options.Local.Server, from.Server, version)
	t.releaseRefusals[from.Server] = releaseRefusal{from, refusal, time.Now()}
	r.verdict.refusal = refusal
	close(r.verdict.known)
	conns := slices.Clone(r.conns)
	t.mu.Unlock()
	for _, conn := range conns {
		conn.Close() //nolint:errcheck // the connection is being refused
	}
}

// awaitVerdict keeps a new outbound connection open until the peer's release is known, for at most HandshakeTimeout. On the
// control stream it asks for the release. Messages stay in the stream's queue meanwhile.
func (l *stream) awaitVerdict(ctx context.Context, c *outboundConn, v *releaseVerdict) (err error) {
	if v.isKnown() {
		return v.refusal
	}
	o := l.peer.transport.options
	frame, interval := wire.AppendKeepalive(nil), o.KeepaliveInterval
	if l.kind == wire.LaneControl {
		if frame, err = wire.AppendReleaseQuestion(nil, o.Local.Server, l.peer.id); err != nil {
			return err
		}
		interval = min(interval, questionInterval)
	}
	// Nothing reads the connection yet, so only this timer notices a peer that has stopped reading.
	stalled := time.AfterFunc(2*o.HandshakeTimeout, func() { c.Close() }) //nolint:errcheck // the write reports the error
	defer stalled.Stop()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for deadline := time.Now().Add(o.HandshakeTimeout); time.Now().Before(deadline); {
		if _, err := c.Write(frame); err != nil {
			return err
		}
		select {
		case <-v.known:
			return v.refusal
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ticker.C:
		}
	}
	return errReleaseUnknown
}

// screen returns the messages that may be delivered. While the peer's release is unknown, the control connection keeps its
// messages and reads on, because the answer arrives there. The connection for entries waits.
func (s *inboundConn) screen(messages []raft.Message) ([]raft.Message, error) {
	t, v := s.transport, &s.run.verdict
	for i := 0; i < len(messages) && !v.isKnown(); i++ {
		if version, isAnswer := wire.AnsweredRelease(&messages[i]); isAnswer {
			t.judgeAnswer(s.peer, s.run, version)
		}
	}
	if !v.isKnown() && s.lane == wire.LaneControl {
		s.connectBack()
		s.hold(messages)
		return nil, nil
	}
	if err := s.awaitVerdict(); errors.Is(err, errReleaseUnknown) {
		return nil, nil // Closing the connection would make the peer diagnose a loss of large packets.
	} else if err != nil {
		return nil, err
	}
	messages = append(s.held, messages...)
	s.held, s.isScreened = nil, true
	return messages, nil
}

// hold keeps messages until the answer arrives. If there are too many, it drops the older ones, as the network might.
func (s *inboundConn) hold(messages []raft.Message) {
	for _, m := range messages {
		size := len(m.Notice) + wire.FrameOverheadMax
		if s.heldBytes+size > heldBytesMax {
			s.held, s.heldBytes = nil, 0
		}
		s.held, s.heldBytes = append(s.held, m), s.heldBytes+size
	}
}

// connectBack opens the streams to a sender that is not in the peer list, so that it gets the question.
func (s *inboundConn) connectBack() { s.transport.findPeer(peerKey{s.peer.Server, s.peer.Store}) }

// awaitVerdict waits until the peer's release is known, for at most HandshakeTimeout. It returns nil if the release is accepted.
func (s *inboundConn) awaitVerdict() error {
	t, v := s.transport, &s.run.verdict
	if v.isKnown() {
		return v.refusal
	}
	s.connectBack()
	timer := time.NewTimer(t.options.HandshakeTimeout)
	defer timer.Stop()
	select {
	case <-v.known:
		return v.refusal
	case <-timer.C:
		return errReleaseUnknown
	case <-t.ctx.Done():
		return transport.ErrClosed
	}
}

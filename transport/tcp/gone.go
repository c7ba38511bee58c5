package tcp

import (
	"context"
	"net"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/system/dialer"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/transport"
)

// goneWatch finds out whether a peer's process has ended, from the connections of one stream. The kernel closes the sockets
// of such a process at once, and then refuses new connections (design/consensus.md#early-elections).
type goneWatch struct {
	transport *Transport
	handler   transport.GoneHandler // handler is nil unless the stream carries heartbeats, and the Handler wants reports.
	lost      peerKey               // lost is the peer of the last connection, until it is reported.
	address   net.Addr              // address is the remote end of that connection.
	dials     int                   // dials counts the attempts since then.
}

// suspectDials is how many dials end at a refusal of the last address. The peer may have moved to another one of its name.
const suspectDials = 5

// firstPauseDivisor shortens the first pause after the end of a lasting connection. The pauses then double as usual.
const firstPauseDivisor = 16

func (l *stream) newGoneWatch() goneWatch {
	w := goneWatch{transport: l.peer.transport}
	if l.kind == wire.LaneControl {
		w.handler, _ = w.transport.handler.(transport.GoneHandler)
	}
	return w
}

// firstPause returns the pause after the end of a connection that has lasted.
func (w *goneWatch) firstPause() time.Duration {
	if w.handler == nil {
		return w.transport.options.BackoffMin
	}
	return max(w.transport.options.BackoffMin/firstPauseDivisor, 1)
}

func (w *goneWatch) noteConnectionEnd(c *outboundConn) {
	w.lost = peerKey{c.remote.Server, c.remote.Store}
	w.address, w.dials = c.RemoteAddr(), 0
}

// beginDial returns the context for the next dial, so that a silent second address of the peer does not delay the report.
func (w *goneWatch) beginDial(ctx context.Context) context.Context {
	if w.handler == nil || w.lost.id == 0 || w.address == nil || w.dials == suspectDials {
		return ctx
	}
	w.dials++
	return dialer.Suspect(ctx, w.address.String())
}

// noteFailedDial reports the peer if its machine has refused the connection, and all its messages have been delivered. A
// timeout, a failed lookup or a bad certificate says nothing about the process.
func (w *goneWatch) noteFailedDial(err error) {
	t, lost := w.transport, w.lost
	if w.handler == nil || lost.id == 0 || !errno.Is(err, syscall.ECONNREFUSED) || t.VisitedBy(lost.id, lost.store) || t.ctx.Err() != nil {
		return
	}
	w.lost = peerKey{}
	defer t.recoverHandlerPanic("PeerGone", lost.id, nil)
	w.handler.PeerGone(lost.id, lost.store)
}

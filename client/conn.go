package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
)

const (
	// writeBytesMax limits the size of one write. Each completed write counts as activity.
	writeBytesMax = 256 << 10
	// spareBytesMax is the largest write buffer that is kept for the next batch.
	spareBytesMax = 1 << 20
)

var errClientClosed = errors.New("the client closed the connection")

// conn is the socket behind one of the core's links. One goroutine dials and then reads, and a second one writes.
type conn struct {
	client    *Client
	id        clientcore.ConnID
	ctx       context.Context // cancelled to close the connection or abort the dial
	cancel    context.CancelFunc
	wakeup    chan struct{}       // signals the writer that there may be output; has capacity 1
	closing   chan struct{}       // closed by Client.Close; the writer then flushes its output and exits
	connected bool                // the dial has succeeded; guarded by Client.mu
	local     *localPath          // passes proposals to a server in this process, or nil; guarded by Client.mu
	response  wire.ClientResponse // the response being delivered; a field, to avoid one allocation per response

	receipts     wire.ReceiptPace // used only by the reader
	owesReceipt  atomic.Bool      // the writer must send a receipt next
	manyCallers  atomic.Bool      // the latest read had several responses, so several requests are likely to follow
	writtenBytes int64            // used only by the writer
}

// dial starts the goroutine of a new connection. The dial has no timeout of its own, because the core aborts it after
// DialTimeout without progress. The caller holds mu.
func (c *Client) dial(d clientcore.Dial) {
	ctx, cancel := context.WithCancel(context.Background())
	k := &conn{client: c, id: d.Conn, ctx: ctx, cancel: cancel, wakeup: make(chan struct{}, 1), closing: make(chan struct{})}
	c.conns[d.Conn] = k
	c.goroutines.Go(func() { k.run(d.Address) })
}

// hangUp closes a connection or aborts its dial. The caller holds mu.
func (c *Client) hangUp(id clientcore.ConnID) {
	if k := c.conns[id]; k != nil {
		delete(c.conns, id)
		k.cancel()
	}
}

func (k *conn) wakeWriter() { chans.Notify(k.wakeup) }

// flushAndClose gives the writer half of CloseTimeout to send its remaining output, and then closes the connection. The
// caller holds mu.
func (k *conn) flushAndClose() {
	close(k.closing)
	if !k.connected {
		k.cancel()
		return
	}
	time.AfterFunc(k.client.options.CloseTimeout/2, k.cancel)
}

// run dials, reads until the connection ends, and reports the end to the core.
func (k *conn) run(address string) {
	defer k.cancel()
	why := k.connectAndRead(address)
	err := k.client.runEvent(func() {
		delete(k.client.conns, k.id)
		k.client.engine.Disconnected(k.client.now(), k.id, why)
	})
	_ = err // the error reports a panic, which Close also returns

	// The core may have hung up because of the server's history. It does no I/O, so this goroutine does the review.
	k.client.directory.Guard().Review(k.client.open, k.client.dialer())
}

func (k *conn) connectAndRead(address string) (err error) {
	defer remote.RecoverAsError(&err)
	socket, err := k.client.options.Dial(progress.Watch(k.ctx, k.reportDialProgress), address)
	if err != nil {
		return err
	}
	if socket == nil {
		return fmt.Errorf("client: Dial returned neither a connection nor an error for %s", address)
	}
	k.client.watched.noteConnection(address)
	closeSocket := func() { _ = socket.Close() } // an error from Close changes nothing here
	defer closeSocket()
	defer context.AfterFunc(k.ctx, closeSocket)()
	if err := k.reportConnected(socket); err != nil {
		return err
	}
	k.client.goroutines.Go(func() { k.writeLoop(socket) })
	return k.readLoop(socket)
}

// reportDialProgress gives a dial that has completed a step, such as the connection below TLS, time for the next.
func (k *conn) reportDialProgress() {
	if k.reportActivity() != nil { // the error reports a panic, which Close also returns
		k.cancel()
	}
}

func (k *conn) reportActivity() error {
	return k.client.runEvent(func() { k.client.engine.Heard(k.client.now(), k.id) })
}

// reportConnected tells the core that the dial has succeeded.
func (k *conn) reportConnected(socket net.Conn) error {
	return k.client.runEvent(func() {
		if k.client.closed {
			k.cancel()
			return
		}
		k.connected = true
		if server, ok := socket.(wire.LocalServer); ok {
			k.local = newLocalPath(k, server)
			k.client.goroutines.Go(k.local.reportLoop)
			k.client.engine.MarkLocal(k.id, k.local)
		}
		k.client.engine.Connected(k.client.now(), k.id)
	})
}

func (k *conn) readLoop(socket net.Conn) error {
	r := wire.NewResponseReader(socket, k.client.options.ResponseBytesMax)
	for {
		if err := r.Fill(); err != nil {
			return err
		}
		var bad error
		if err := k.client.runEvent(func() { bad = k.deliverResponses(r) }); err != nil {
			return err
		}
		if bad != nil {
			return bad
		}
	}
}

// deliverResponses passes all buffered responses to the core. The caller holds mu.
func (k *conn) deliverResponses(r *wire.ResponseReader) error {
	if k.client.closed {
		return errClientClosed
	}
	now := k.client.now()
	k.client.engine.Heard(now, k.id)
	for responses := 0; ; responses++ {
		response, ok, err := r.Next()
		k.response = response
		if !ok {
			k.manyCallers.Store(responses > 1)
			k.notePartialResponse(now, r)
			return err
		}
		k.client.engine.Received(now, k.id, &k.response)
	}
}

// notePartialResponse keeps both ends from giving up on a response that is still arriving. The caller holds mu.
func (k *conn) notePartialResponse(now time.Duration, r *wire.ResponseReader) {
	if !r.IsMidResponse() || !k.receipts.Due() {
		return
	}
	k.owesReceipt.Store(true)
	k.wakeWriter()
	if core := k.client.core; core != nil {
		core.ExtendDrain(now, k.id)
	}
}

// writeLoop sends the core's output for this connection. Requests that accumulate during one write are sent together in
// the next.
func (k *conn) writeLoop(socket net.Conn) {
	defer k.cancel()
	var spare []byte
	for closing := false; !closing; {
		select {
		case <-k.ctx.Done():
			return
		case <-k.wakeup:
		case <-k.closing:
			closing = true
		}
		if k.manyCallers.Load() {
			// Go runs a woken goroutine next, so without a yield each caller's request would get its own write.
			runtime.Gosched()
		}
		out := k.takeOutput(spare)
		if err := k.send(socket, out); err != nil {
			return // returning closes the connection, and the reader reports that to the core
		}
		if spare = out; cap(spare) > spareBytesMax {
			spare = nil
		}
	}
}

// takeOutput returns the pending output, and gives the spare buffer to the core for reuse.
func (k *conn) takeOutput(spare []byte) []byte {
	k.client.mu.Lock()
	defer k.client.mu.Unlock()
	return k.client.engine.TakeOutput(k.id, spare)
}

func (k *conn) send(socket net.Conn, out []byte) (err error) {
	defer remote.RecoverAsError(&err)
	before := k.writtenBytes
	k.writtenBytes += int64(len(out))
	if k.owesReceipt.Swap(false) || before < remote.ReceiptsFromBytes && k.writtenBytes >= remote.ReceiptsFromBytes {
		if _, err := socket.Write([]byte(wire.Receipt)); err != nil {
			return err
		}
	}
	for len(out) > 0 {
		n, err := socket.Write(out[:min(len(out), writeBytesMax)])
		if err != nil {
			return err
		}
		if out = out[n:]; len(out) > 0 {
			if err := k.reportActivity(); err != nil {
				return err
			}
		}
	}
	return nil
}

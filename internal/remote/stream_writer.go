package remote

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
)

// streamWriter writes a Stream's messages in order. It writes long ones in the background, so that the Stream reads
// meanwhile: only the server's receipts can tell a slow write from one that is stuck. Closing the connection ends all writes.
type streamWriter struct {
	conn     net.Conn
	written  <-chan struct{} // closed when the latest background write has ended; nil before the first
	bytes    int64           // the size of all requests so far
	receipts wire.ReceiptPace
	err      atomic.Pointer[error] // why the writer has closed the connection
}

func (w *streamWriter) sendRequest(r *wire.ClientRequest) {
	message := wire.AppendClientRequest(nil, r)
	if w.bytes < ReceiptsFromBytes && w.bytes+int64(len(message)) >= ReceiptsFromBytes {
		w.send([]byte(wire.Receipt))
	}
	w.bytes += int64(len(message))
	w.send(message)
}

// sendReceipt sends a receipt if one is due, unless it would have to wait for an earlier write.
func (w *streamWriter) sendReceipt() {
	if w.isIdle() && w.receipts.Due() {
		w.sendInBackground([]byte(wire.Receipt))
	}
}

func (w *streamWriter) isIdle() bool { return w.written == nil || chans.IsClosed(w.written) }

func (w *streamWriter) send(message []byte) {
	if len(message) < ReceiptsFromBytes && w.isIdle() {
		w.write(message, time.Now().Add(DefaultSilenceMax))
		return
	}
	w.sendInBackground(message)
}

func (w *streamWriter) sendInBackground(message []byte) {
	previous := w.written
	w.written = chans.Go(func() {
		if previous != nil {
			<-previous
		}
		w.write(message, time.Time{})
	})
}

func (w *streamWriter) write(message []byte, deadline time.Time) {
	var err error
	defer func() {
		if err != nil {
			w.err.CompareAndSwap(nil, &err)
			_ = w.conn.Close() // this makes the Stream's read fail
		}
	}()
	defer RecoverAsError(&err)
	if err = w.conn.SetWriteDeadline(deadline); err == nil {
		_, err = w.conn.Write(message)
	}
}

// wait returns when all writes have ended.
func (w *streamWriter) wait() {
	if w.written != nil {
		<-w.written
	}
}

// failure returns the error of the first write that has failed, or nil.
func (w *streamWriter) failure() error {
	if err := w.err.Load(); err != nil {
		return *err
	}
	return nil
}

package remote

import (
	"net"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/wire"
)

// streamWriter writes a Stream's messages in the background, in order. The Stream reads meanwhile, because only the
// server's receipts can tell a slow write from one that is stuck. Closing the connection ends all writes.
type streamWriter struct {
	conn     net.Conn
	written  chan struct{} // closed when the latest write has ended; nil before the first
	bytes    int64         // the size of all requests so far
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
	select {
	case <-w.written:
		if w.receipts.Due() {
			w.send([]byte(wire.Receipt))
		}
	default:
	}
}

func (w *streamWriter) send(message []byte) {
	previous, written := w.written, make(chan struct{})
	w.written = written
	go func() {
		defer close(written)
		if previous != nil {
			<-previous
		}
		if err := w.write(message); err != nil {
			w.err.CompareAndSwap(nil, &err)
			_ = w.conn.Close() // this makes the Stream's read fail
		}
	}()
}

func (w *streamWriter) write(message []byte) (err error) {
	defer RecoverAsError(&err)
	_, err = w.conn.Write(message)
	return err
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

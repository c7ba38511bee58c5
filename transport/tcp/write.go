package tcp

import (
	"fmt"
	"net"
)

// directBytesMax is the size of the largest batch that Send writes on the caller's goroutine. Larger batches go to the
// writer goroutine, so that the server's event loop never copies a large append into a socket.
const directBytesMax = 64 << 10

// flush writes the remainder that tryFlush left, then the queue, and then extra if that is not nil. It may block. Only
// the writer goroutine calls it.
func (l *stream) flush(extra []byte) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if len(l.unwritten) > 0 {
		if err := l.writeRemainder(); err != nil {
			return err
		}
	}
	if l.takeBatch() {
		if err := l.writeRemainder(); err != nil {
			return err
		}
	}
	if extra == nil {
		return nil
	}
	_, err := l.conn.Write(extra)
	return err
}

// tryFlush writes as much of the queue as the socket accepts immediately, on the caller's goroutine. That saves waking
// the writer for every message. tryFlush never blocks: it leaves the rest to the writer goroutine.
func (l *stream) tryFlush() {
	if !l.writeMu.TryLock() {
		l.wakeWriter() // The holder of writeMu may have taken its batch before this message was queued.
		return
	}
	defer l.writeMu.Unlock()
	l.mu.Lock()
	bytes := l.queue.bytes
	l.mu.Unlock()
	if l.direct == nil || len(l.unwritten) > 0 || bytes > directBytesMax {
		l.wakeWriter()
		return
	}
	if !l.takeBatch() {
		return
	}
	n, err := l.direct.write(l.unwritten)
	l.peer.transport.sentBytes.Add(uint64(n))
	l.unwritten = skipBytes(l.unwritten, n)
	switch {
	case err != nil:
		l.finishBatch(err)
		l.conn.Close() //nolint:errcheck // the reader fails, and the stream reconnects
	case len(l.unwritten) == 0:
		l.finishBatch(nil)
	default:
		l.wakeWriter()
	}
}

// takeBatch makes the queue the batch to write, and reports whether there is anything to write. The caller holds
// writeMu, and the previous batch must be finished.
func (l *stream) takeBatch() bool {
	t := l.peer.transport
	l.mu.Lock()
	if len(l.queue.frames) == 0 || l.conn == nil {
		l.mu.Unlock()
		return false
	}
	l.writing, l.queue = l.queue, l.writing
	to := l.remote
	l.mu.Unlock()
	vec, sent, wrongStore, tooLarge := l.writing.appendBuffers(l.buffers[:0], to.Store, to.FrameBytesMax)
	if wrongStore+tooLarge > 0 {
		t.dropMessages(l.peer.key(), wrongStore+tooLarge)
	}
	if tooLarge > 0 {
		t.logMisuse("message not sent", l.peer.id, fmt.Sprintf("the peer accepts frames of at most %d bytes", to.FrameBytesMax))
	}
	l.buffers, l.unwritten, l.writingMessages = vec, vec, sent
	if len(vec) == 0 {
		l.finishBatch(nil)
		return false
	}
	return true
}

// writeRemainder writes the rest of the current batch, blocking if necessary.
func (l *stream) writeRemainder() error {
	n, err := l.unwritten.WriteTo(l.conn)
	l.peer.transport.sentBytes.Add(uint64(n))
	l.finishBatch(err)
	return err
}

// finishBatch counts the messages of the current batch as sent or, if err is set, as dropped. It then releases the
// batch.
func (l *stream) finishBatch(err error) {
	if err != nil {
		l.peer.transport.dropMessages(l.peer.key(), l.writingMessages)
	} else {
		l.peer.transport.sentMessages.Add(l.writingMessages)
	}
	clear(l.buffers)
	l.unwritten, l.writingMessages = nil, 0
	bytes := l.writing.bytes
	l.writing.reset()
	l.mu.Lock()
	l.addQueuedBytes(-bytes)
	l.mu.Unlock()
}

// skipBytes returns vec without its first n bytes.
func skipBytes(vec net.Buffers, n int) net.Buffers {
	for len(vec) > 0 && n >= len(vec[0]) {
		n -= len(vec[0])
		vec = vec[1:]
	}
	if n > 0 {
		vec[0] = vec[0][n:]
	}
	return vec
}

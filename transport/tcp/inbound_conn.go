package tcp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// inboundConn is an accepted connection from another server: the receiving end of one of its streams.
type inboundConn struct {
	transport *Transport
	conn      net.Conn
	reader    *connReader
	peer      wire.PeerIdentity
	run       *peerRun
	lane      wire.Lane

	// writing is a lock for the writing of keepalives and chunks. It is a channel, because virtual time stands still while
	// a goroutine waits for a sync.Mutex.
	writing  chan struct{}
	requests chan wire.ChunkRequest // requests holds the chunk requests that wait for chunkLoop.
}

// These limits bound one call of Receive, so that early messages do not wait for a long run of later ones.
const (
	receiveMessagesMax = 256
	receiveBytesMax    = 1 << 20
)

// chunkRequestsMax is the number of chunk requests that may wait on one connection. Reading pauses at this limit.
const chunkRequestsMax = 64

// serve reads the connection until it ends, and returns the cause.
func (s *inboundConn) serve() error {
	s.writing = make(chan struct{}, 1)
	// Keepalives are sent even while Receive blocks, so that the peer can tell an overloaded server from a dead one.
	ctx, cancel := context.WithCancel(s.transport.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { s.keepaliveLoop(ctx) })
	s.reader.control = s.lane == wire.LaneControl
	s.reader.watch(s.transport, s.peer, s.lane)
	if s.lane == wire.LaneChunks {
		s.requests = make(chan wire.ChunkRequest, chunkRequestsMax)
		wg.Go(func() { s.chunkLoop(ctx) })
	}
	err := s.readLoop()
	s.reader.release()
	cancel()
	s.conn.Close() //nolint:errcheck // the read error is returned
	wg.Wait()
	if s.transport.ctx.Err() != nil || errors.Is(err, io.EOF) {
		return err
	}
	if errors.Is(err, wire.ErrMalformed) {
		s.transport.recordRefusal(sourceHost(s.conn), err)
		return err
	}
	s.transport.logRefusal("connection from peer ended", sourceHost(s.conn), fmt.Errorf("server %d, connection for %s: %w", s.peer.Server, s.lane, err))
	return err
}

func (s *inboundConn) keepaliveLoop(ctx context.Context) {
	frame := wire.AppendKeepalive(nil)
	for range clock.Ticks(ctx.Done(), s.transport.options.KeepaliveInterval) {
		if err := s.send(frame); err != nil {
			s.conn.Close() //nolint:errcheck // the reader reports the error
			return
		}
	}
}

// send writes to the connection. It has no deadline, because a chunk can take any time on a narrow link. If the network
// fails, the peer's keepalives stop arriving, and serve closes the connection.
func (s *inboundConn) send(parts ...[]byte) error {
	s.writing <- struct{}{}
	defer func() { <-s.writing }()
	vec := net.Buffers(parts)
	n, err := vec.WriteTo(s.conn)
	s.transport.sentBytes.Add(uint64(n))
	return err
}

// readLoop reads frames until the connection ends. Messages that arrive together are delivered in one call.
func (s *inboundConn) readLoop() error {
	if err := s.transport.awaitRelease(s.run); err != nil {
		return err
	}
	var messages []raft.Message
	for {
		messages = messages[:0]
		for bytes := 0; ; {
			f, err := s.reader.frames.Next()
			if err != nil {
				return errors.Join(s.deliver(messages), err)
			}
			bytes += f.Size()
			s.transport.receivedBytes.Add(uint64(f.Size()))
			if messages, err = s.handleFrame(messages, f); err != nil {
				return errors.Join(s.deliver(messages), err)
			}
			if !s.reader.frames.Ready() || len(messages) >= receiveMessagesMax || bytes >= receiveBytesMax {
				break
			}
		}
		if err := s.deliver(messages); err != nil {
			return err
		}
		clear(messages)
		if s.lane == wire.LaneControl {
			s.run.markActive(s.transport)
		}
	}
}

// handleFrame handles one frame. If the frame is a message, it is appended to messages.
func (s *inboundConn) handleFrame(messages []raft.Message, f wire.Frame) ([]raft.Message, error) {
	switch {
	case f.Type == wire.FrameKeepalive:
		return messages, nil
	case f.Type == wire.FrameMessage && s.lane != wire.LaneChunks:
		messages = append(messages, raft.Message{})
		m := &messages[len(messages)-1]
		if err := s.decodeMessage(f, m); err != nil {
			return messages[:len(messages)-1], err
		}
		return messages, nil
	case f.Type == wire.FrameChunkRequest && s.lane == wire.LaneChunks:
		return messages, s.handleChunkRequest(f)
	}
	return messages, fmt.Errorf("%w: unexpected frame of type %d on the connection for %s", wire.ErrMalformed, f.Type, s.lane)
}

func (s *inboundConn) decodeMessage(f wire.Frame, m *raft.Message) error {
	if err := wire.DecodeMessage(f.Head, f.Body, m); err != nil {
		return err
	}
	if m.From != s.peer.Server || m.To != s.transport.options.Local.Server {
		return fmt.Errorf("%w: message from server %d to server %d arrived on the connection from server %d to server %d",
			wire.ErrMalformed, m.From, m.To, s.peer.Server, s.transport.options.Local.Server)
	}
	if (m.Type == raft.MessageAppendRequest) != (s.lane == wire.LaneEntries) {
		return fmt.Errorf("%w: unexpected %s on the connection for %s", wire.ErrMalformed, m.Type, s.lane)
	}
	m.FromStore, m.FromRun = s.peer.Store, s.peer.Run
	return nil
}

// deliver calls Handler.Receive, unless the transport has been closed.
func (s *inboundConn) deliver(messages []raft.Message) (err error) {
	if len(messages) == 0 || s.transport.ctx.Err() != nil {
		return nil
	}
	s.transport.receivedMessages.Add(uint64(len(messages)))
	defer s.transport.recoverHandlerPanic("Receive", s.peer.Server, &err)
	s.transport.handler.Receive(messages)
	return nil
}

// handleChunkRequest queues a request for part of a snapshot.
func (s *inboundConn) handleChunkRequest(f wire.Frame) error {
	r, err := wire.DecodeChunkRequest(f)
	if err != nil {
		return err
	}
	if r.BytesMax < 1 || r.BytesMax > transport.ChunkBytesMax {
		return fmt.Errorf("%w: request for a chunk of %d bytes, but the maximum is %d", wire.ErrMalformed, r.BytesMax, transport.ChunkBytesMax)
	}
	select {
	case s.requests <- r:
		return nil
	case <-s.transport.ctx.Done():
		return transport.ErrClosed
	}
}

// chunkLoop answers chunk requests in order, while readLoop keeps watching the connection. It also continues after a
// failed write, because readLoop may be waiting for space in the queue.
func (s *inboundConn) chunkLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case r := <-s.requests:
			if err := s.answerChunkRequest(r); err != nil {
				s.conn.Close() //nolint:errcheck // the reader reports the error
			}
		}
	}
}

func (s *inboundConn) answerChunkRequest(r wire.ChunkRequest) error {
	chunk, err := s.serveChunk(transport.ChunkRequest{Snapshot: r.Snapshot, Offset: r.Offset, BytesMax: r.BytesMax})
	if err == nil && (chunk.Offset != r.Offset || len(chunk.Bytes) > r.BytesMax) {
		err = fmt.Errorf("tcp: the server read %d bytes at offset %d, but the request was for up to %d bytes at offset %d",
			len(chunk.Bytes), chunk.Offset, r.BytesMax, r.Offset)
	}
	if err != nil {
		return s.send(wire.AppendChunkRefusal(nil, wire.ChunkRefusal{ID: r.ID, Reason: err.Error()}))
	}
	answer := wire.Chunk{ID: r.ID, Offset: chunk.Offset, Bytes: chunk.Bytes, Last: chunk.Last}
	return s.send(wire.AppendChunk(nil, answer), chunk.Bytes)
}

func (s *inboundConn) serveChunk(request transport.ChunkRequest) (chunk transport.Chunk, err error) {
	if err := s.transport.ctx.Err(); err != nil {
		return chunk, transport.ErrClosed
	}
	defer s.transport.recoverHandlerPanic("ServeChunk", s.peer.Server, &err)
	return s.transport.handler.ServeChunk(raft.Member{ID: s.peer.Server, Store: s.peer.Store}, request)
}

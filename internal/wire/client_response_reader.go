package wire

import (
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/oarlock/oarlock/raft"
)

const (
	// helloBytesMax limits the first message of a connection, which may come from a program that is not a server.
	helloBytesMax = 4 << 20
	// responseBytesMin is the size up to which a response is always read, so that errors and session ids get through.
	responseBytesMin = 64 << 10
)

// ResponseReader reads the messages that a server sends to a client. It discards a result that is too large as it
// arrives, without buffering it, so that the other calls on the connection are not affected. It is not safe for
// concurrent use.
type ResponseReader struct {
	messages *ClientReader
	bytesMax int // the size limit for every message but the first, which helloBytesMax limits

	dropped     ClientResponse // the response that is being discarded
	valuesLeft  uint64         // the number of values in the discarded response whose headers are still unread
	payloadLeft uint64         // the number of bytes left to discard in the current value
}

// NewResponseReader returns a reader that keeps every result of up to bytesMax bytes. If bytesMax is 0, it keeps
// results of any size that a server can be configured to send.
func NewResponseReader(r io.Reader, bytesMax int) *ResponseReader {
	if bytesMax == 0 || bytesMax > math.MaxInt-responseBytesMin {
		bytesMax = math.MaxInt - responseBytesMin
	}
	return &ResponseReader{messages: NewClientReader(r, helloBytesMax, false), bytesMax: bytesMax + responseBytesMin}
}

// Fill reads once from the connection. See ClientReader.Fill.
func (r *ResponseReader) Fill() error { return r.messages.Fill() }

// IsMidResponse reports whether only a part of a response has arrived. Call it after Next has returned no response.
func (r *ResponseReader) IsMidResponse() bool {
	return r.messages.Partial() > 0 || r.valuesLeft > 0 || r.payloadLeft > 0
}

// Next returns the next response, and skips receipts. ok is false if it has not fully arrived. The response is valid
// until the next Fill. An error matches ErrMalformed, and makes the reader unusable.
func (r *ResponseReader) Next() (response ClientResponse, ok bool, err error) {
	if r.valuesLeft > 0 || r.payloadLeft > 0 {
		return r.discard()
	}
	raw, err := r.messages.Buffered()
	for string(raw) == Receipt {
		raw, err = r.messages.Buffered()
	}
	if errors.Is(err, ErrTooLarge) {
		if r.dropped, ok = parseResponseHead(r.messages.Rest()); !ok {
			return response, false, fmt.Errorf("%w: a message of more than %d bytes is not a result",
				ErrMalformed, r.messages.bytesMax)
		}
		r.messages.err, r.messages.scanner, r.valuesLeft = nil, messageScanner{}, 1
		return r.discard()
	}
	if err != nil || raw == nil {
		return response, false, err
	}
	r.messages.bytesMax = r.bytesMax
	response, err = ParseClientResponse(raw)
	return response, err == nil, err
}

// discard consumes the buffered bytes of an oversized response. After the last byte, it returns the response without its
// result, and ok is true.
func (r *ResponseReader) discard() (response ClientResponse, ok bool, err error) {
	for {
		n := min(r.payloadLeft, uint64(r.messages.Partial()))
		r.messages.start += int(n)
		r.payloadLeft -= n
		r.dropped.DroppedBytes += int64(n)
		if r.payloadLeft > 0 {
			return response, false, nil
		}
		if r.valuesLeft == 0 {
			return r.dropped, true, nil
		}
		t, valid := rpcReadToken(r.messages.Rest())
		if !valid {
			return response, false, fmt.Errorf("%w: a response is not valid MessagePack", ErrMalformed)
		}
		if t.size == 0 {
			return response, false, nil
		}
		r.payloadLeft, r.valuesLeft = t.size, r.valuesLeft+t.children-1
	}
}

// parseResponseHead reads the id from the first bytes of a successful response. If the result begins like the result of
// an indexed call, it also reads the index.
func parseResponseHead(prefix []byte) (r ClientResponse, ok bool) {
	c := rpcCursor{b: prefix}
	n, kind := c.array(), c.uint()
	r.ID = c.uint32()
	if !c.skipNil() || n != 4 || kind != 1 {
		return r, false
	}
	if c.array() >= 2 {
		r.Index = raft.Index(c.uint())
	}
	return r, true
}

package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	defaultDialTimeout = 3 * time.Second
	// plainSilenceMax is how long a server may be silent before it is pinged, and then once more before it is given up.
	plainSilenceMax = 5 * time.Second
	plainPingID     = 1 << 31
)

// plainConn is a connection for one call after the other to one chosen server, beside those that follow the leader.
type plainConn struct {
	conn   net.Conn
	r      *wire.ResponseReader
	limit  int
	hello  wire.ClientHello
	id     uint32
	broken bool // nothing can be called any more
	stop   func() bool
}

func (c *Client) group() raft.GroupID { return cmp.Or(c.o.Group, raft.DefaultGroup) }

func (c *Client) dialTimeout() time.Duration { return cmp.Or(c.o.DialTimeout, defaultDialTimeout) }

// dialPlain connects to a server and checks that it belongs to the right cluster. ctx bounds that and nothing after it.
func (c *Client) dialPlain(ctx context.Context, address string) (_ *plainConn, err error) {
	defer recovered(&err)
	conn, err := c.o.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	k := &plainConn{conn: conn, r: wire.NewResponseReader(conn, c.o.ResponseBytesMax), limit: c.o.ResponseBytesMax}
	k.endWith(ctx)
	hello := wire.ClientRequest{Method: wire.MethodHello, Version: wire.ClientVersion, Cluster: c.o.Cluster}
	answer, err := k.call(hello)
	if err == nil {
		err = answer.ClientValue(&k.hello)
	}
	if err == nil && len(k.hello.Cluster) != len(raft.ClusterID{}) {
		err = fmt.Errorf("%w: the server's response does not contain a valid cluster id", ErrMalformed)
	}
	if err == nil && !k.stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		k.close()
		return nil, err
	}
	return k, nil
}

// endWith closes the connection when ctx ends.
func (k *plainConn) endWith(ctx context.Context) {
	k.stop = context.AfterFunc(ctx, func() { _ = k.conn.Close() }) // whoever reads from it is told
}

func (k *plainConn) close() {
	k.broken = true
	k.stop()
	_ = k.conn.Close() // nothing follows from how it ends
}

// call sends a request and waits for its answer, for as long as the server answers pings. The answer is good until
// the next call.
func (k *plainConn) call(r wire.ClientRequest) (answer wire.ClientResponse, err error) {
	defer func() {
		var remote *wire.RemoteError
		var hint *wire.NotLeaderError
		k.broken = k.broken || err != nil && !errors.As(err, &remote) && !errors.As(err, &hint)
	}()
	k.id++
	r.ID = k.id
	if err := k.send(&r); err != nil {
		return answer, err
	}
	pinged := false
	for {
		var ok bool
		if answer, ok, err = k.r.Next(); err != nil {
			return answer, err
		}
		if !ok {
			if err := k.wait(&pinged); err != nil {
				return answer, err
			}
			continue
		}
		if answer.Notification || answer.ID == k.id {
			k.broken = answer.Notification // the server closes the connection after it
			if k.broken && answer.Err == nil {
				answer.Err = ErrMalformed
			}
			if answer.Err == nil && r.Method != wire.MethodHello && r.Method != wire.MethodSetBack {
				return answer, checkResultSize(&answer, k.limit, false)
			}
			return answer, answer.Err
		}
	}
}

// wait reads more. A silent server is pinged once.
func (k *plainConn) wait(pinged *bool) error {
	if err := k.conn.SetReadDeadline(time.Now().Add(plainSilenceMax)); err != nil {
		return err
	}
	err := k.r.Fill()
	switch {
	case err == nil:
		*pinged = false
		return nil
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return err
	case *pinged:
		return fmt.Errorf("the server is not responding: %w", err)
	}
	*pinged = true
	return k.send(&wire.ClientRequest{ID: plainPingID, Method: wire.MethodPing})
}

func (k *plainConn) send(r *wire.ClientRequest) error {
	if err := k.conn.SetWriteDeadline(time.Now().Add(plainSilenceMax)); err != nil {
		return err
	}
	_, err := k.conn.Write(wire.AppendClientRequest(nil, r))
	return err
}

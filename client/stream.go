package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	defaultDialTimeout = 3 * time.Second
	defaultSilenceMax  = 3 * time.Second
	// streamSilenceMax is how long a stream waits for a silent server before it sends a ping. If the server stays
	// silent for the same time again, the call fails.
	streamSilenceMax = 5 * time.Second
	// streamPingID is the request id of those pings. Calls count up from 1, so they do not use it.
	streamPingID = 1 << 31
)

// stream sends requests to one server, one at a time, on a connection of its own. Backups, rollbacks, snapshots and
// status requests use it, because they address a chosen server or would delay the calls on the core's connections.
//
// A stream connects on its first call, and again on the first call after it has lost or closed its connection. It does
// not retry a request. It is not safe for concurrent use.
type stream struct {
	client   *Client
	address  string         // the server's address, unless toLeader is set
	toLeader bool           // each new connection goes to the current leader
	cluster  raft.ClusterID // the cluster of every connection; if zero, the first connection sets it
	// atMostOnce stops callRepeatedly once an attempt may have been executed.
	atMostOnce bool
	silenceMax time.Duration // replaces streamSilenceMax for reads if it is not 0

	hello wire.ClientHello // the server's response to hello on the latest connection
	// maybeExecuted is set when a request was sent and the server did not refuse it. Only the owner clears it.
	maybeExecuted bool

	conn      net.Conn // nil while the stream is not connected
	responses *wire.ResponseReader
	lastID    uint32
}

func (c *Client) group() raft.GroupID { return cmp.Or(c.options.Group, raft.DefaultGroup) }

func (c *Client) dialTimeout() time.Duration {
	return cmp.Or(c.options.DialTimeout, defaultDialTimeout)
}

// call sends a request and waits for the response, for as long as the server answers pings and ctx is not done. It
// returns the server's error, if any, as err. The response is valid until the next call.
func (s *stream) call(ctx context.Context, request wire.ClientRequest) (response wire.ClientResponse, err error) {
	if ctx.Err() != nil {
		return response, fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
	if s.conn == nil {
		if err := s.connect(ctx); err != nil {
			return response, err
		}
	}
	response, err = s.exchange(ctx, request)
	refused := response.Err != nil && !response.Notification && wire.ClassOf(response.Err) != wire.ClassUnknown
	s.maybeExecuted = s.maybeExecuted || !refused
	// Rejecting the result of a rollback step would hide that the step was executed.
	if err == nil && request.Method != wire.MethodRollback {
		err = checkResultSize(&response, s.client.options.ResponseBytesMax, false)
	}
	return response, err
}

// callAndDecode is like call, but decodes the result into the value that result points to.
func (s *stream) callAndDecode(ctx context.Context, request wire.ClientRequest, result any) error {
	response, err := s.call(ctx, request)
	if err != nil {
		return err
	}
	return response.ClientValue(result)
}

// connect opens a connection and checks that the server belongs to the expected cluster.
func (s *stream) connect(ctx context.Context) error {
	if !s.toLeader {
		return s.connectTo(ctx, s.address)
	}
	leader, err := s.client.findLeader(ctx)
	if err != nil {
		return err
	}
	if err := s.connectTo(ctx, leader); err != nil {
		return fmt.Errorf("%s: %w", leader, err)
	}
	return nil
}

func (s *stream) connectTo(ctx context.Context, address string) (err error) {
	defer func() {
		if err != nil {
			s.close()
		}
	}()
	defer recoverAsError(&err)
	ctx, cancel := context.WithTimeout(ctx, s.client.dialTimeout())
	defer cancel()
	conn, err := s.client.options.Dial(ctx, address)
	if err != nil {
		return err
	}
	if conn == nil {
		return fmt.Errorf("client: Dial returned neither a connection nor an error for %s", address)
	}
	s.conn, s.responses = conn, wire.NewResponseReader(conn, s.client.options.ResponseBytesMax)
	request := wire.ClientRequest{Method: wire.MethodHello, Version: wire.ClientVersion, Cluster: s.client.options.Cluster}
	response, err := s.exchange(ctx, request)
	if err != nil {
		return err
	}
	if s.conn == nil { // ctx ended just after the response had arrived
		return context.Cause(ctx)
	}
	var hello wire.ClientHello
	if err := response.ClientValue(&hello); err != nil {
		return err
	}
	if len(hello.Cluster) != len(s.cluster) {
		return fmt.Errorf("%w: the server's response does not contain a valid cluster id", ErrMalformed)
	}
	cluster := raft.ClusterID(hello.Cluster)
	if !s.cluster.IsZero() && cluster != s.cluster {
		return fmt.Errorf("%w: %s belongs to cluster %s, expected %s", ErrCluster, address, cluster, s.cluster)
	}
	s.hello, s.cluster = hello, cluster
	return nil
}

// close closes the connection, if there is one. The next call opens a new one.
func (s *stream) close() {
	if s.conn != nil {
		_ = s.conn.Close() // no request is pending, so an error changes nothing
		s.conn = nil
	}
}

// exchange sends a request on the open connection and reads its response. Unless the server responds in the regular
// way, exchange closes the connection, because the position in the byte stream is then unknown.
func (s *stream) exchange(ctx context.Context, request wire.ClientRequest) (response wire.ClientResponse, err error) {
	conn := s.conn
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // this makes the pending read or write fail
	s.lastID++
	request.ID = s.lastID
	if err = s.send(&request); err == nil {
		response, err = s.receive(request.ID)
	}
	if interrupted := !stop(); interrupted || err != nil || response.Notification {
		s.close()
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return wire.ClientResponse{}, fmt.Errorf("%w (the server did not answer)", context.Cause(ctx))
	case err != nil:
		return wire.ClientResponse{}, err
	case response.Notification && response.Err == nil:
		return response, ErrMalformed
	}
	return response, response.Err
}

func (s *stream) send(request *wire.ClientRequest) error {
	if err := s.conn.SetWriteDeadline(time.Now().Add(streamSilenceMax)); err != nil {
		return err
	}
	_, err := s.conn.Write(wire.AppendClientRequest(nil, request))
	return err
}

// receive reads until the response with the given id or a notification arrives. It pings a silent server once.
func (s *stream) receive(id uint32) (wire.ClientResponse, error) {
	for pinged := false; ; {
		response, ok, err := s.responses.Next()
		if err != nil || ok && (response.Notification || response.ID == id) {
			return response, err
		}
		if ok {
			continue // this was the response to a ping
		}
		if err := s.conn.SetReadDeadline(time.Now().Add(cmp.Or(s.silenceMax, streamSilenceMax))); err != nil {
			return response, err
		}
		switch err = s.responses.Fill(); {
		case err == nil:
			pinged = false
		case errors.Is(err, os.ErrDeadlineExceeded) && pinged:
			err = fmt.Errorf("the server is not responding: %w", err)
		case errors.Is(err, os.ErrDeadlineExceeded):
			pinged = true
			err = s.send(&wire.ClientRequest{ID: streamPingID, Method: wire.MethodPing})
		}
		if err != nil {
			return response, err
		}
	}
}

// isUnknownMethod reports whether a server refused a request because its version lacks the method.
func isUnknownMethod(err error) bool {
	var remote *wire.RemoteError
	return errors.As(err, &remote) && remote.Code == wire.CodeMalformed && strings.Contains(remote.Text, "no method")
}

// sleep waits for d. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

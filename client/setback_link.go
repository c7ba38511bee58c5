package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// stepPause lies between two attempts of a step.
const stepPause = 100 * time.Millisecond

// stepLink sends the steps of a set-back to the leader, or to one chosen server.
type stepLink struct {
	c       *Client
	only    string         // the chosen server's address
	cluster raft.ClusterID // of the first server that it reached
	conn    *plainConn
	unsure  bool // an attempt of the latest step may have been executed
}

// repeat sends a step until it is answered, or until attempts have failed for patience.
func (l *stepLink) repeat(ctx context.Context, patience time.Duration, s wire.SetBack) (uint64, error) {
	l.unsure = false
	request := wire.ClientRequest{Method: wire.MethodSetBack, Group: l.c.group(), Body: wire.AppendSetBack(nil, s)}
	var failed time.Time
	for {
		result, err := l.attempt(ctx, request)
		if failed.IsZero() {
			failed = time.Now()
		}
		busy := errors.Is(err, ErrBusy)
		switch code := wire.CodeOf(err); {
		case err == nil:
			return result, nil
		case unknownMethod(err):
			return 0, fmt.Errorf("a server's version does not support restoring a backup into a running cluster; upgrade all servers: %w", err)
		case code.Class() == wire.ClassUsage, code.Lasts(), time.Since(failed) >= patience:
			return 0, err
		case l.only != "" && !busy: // the step may be what has stopped the server
			return 0, errors.Join(context.Cause(ctx), err)
		case !busy:
			l.close()
		}
		if !pause(ctx, stepPause) {
			return 0, fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

func (l *stepLink) attempt(ctx context.Context, request wire.ClientRequest) (result uint64, err error) {
	if ctx.Err() != nil {
		return 0, ErrNotSent
	}
	if l.conn == nil || l.conn.broken {
		if err := l.connect(ctx); err != nil {
			return 0, err
		}
	}
	l.conn.endWith(ctx)
	defer l.conn.stop()
	answer, err := l.conn.call(request)
	if err == nil {
		err = answer.ClientValue(&result)
	}
	refused := answer.Err != nil && !answer.Notification && wire.ClassOf(answer.Err) != wire.ClassUnknown
	l.unsure = l.unsure || !refused
	return result, err
}

func (l *stepLink) connect(ctx context.Context) error {
	l.close()
	address := l.only
	if address == "" {
		var err error
		if address, err = l.findLeader(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, l.c.dialTimeout())
	defer cancel()
	k, err := l.c.dialPlain(ctx, address)
	if err != nil {
		return fmt.Errorf("%s: %w", address, err)
	}
	cluster := raft.ClusterID(k.hello.Cluster)
	if !l.cluster.IsZero() && cluster != l.cluster {
		k.close()
		return fmt.Errorf("%w: %s belongs to cluster %s, expected %s", ErrCluster, address, cluster, l.cluster)
	}
	l.conn, l.cluster = k, cluster
	return nil
}

func (l *stepLink) findLeader(ctx context.Context) (address string, err error) {
	servers, err := l.c.workingServers(ctx)
	if err != nil {
		return "", err
	}
	for _, s := range servers {
		if s.leads {
			return s.address, nil
		}
	}
	return "", ErrNoLeader
}

// workingServers returns the servers that answer and have a state, followers first.
func (c *Client) workingServers(ctx context.Context) ([]backupSource, error) {
	servers, err := c.backupSources(ctx, 0)
	if why := errors.Unwrap(err); why != nil {
		err = fmt.Errorf("no server is available: %w", why)
	}
	return servers, err
}

func (l *stepLink) close() {
	if l.conn != nil {
		l.conn.close()
		l.conn = nil
	}
}

// pause waits for d. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

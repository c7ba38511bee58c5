package client

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// TakeSnapshot makes the server at address take a snapshot and returns the last log index that the snapshot covers. It
// blocks until the snapshot is durable, which can take a long time if the state is large. If the server's latest
// snapshot is already up to date, no new snapshot is taken. No leader is needed. If the error matches ErrSnapshot, the
// snapshot failed but the server keeps running.
func (c *Client) TakeSnapshot(ctx context.Context, address string) (raft.Index, error) {
	server := remote.Stream{Dialer: c.dialer(), Address: address}
	defer server.Close()
	var taken wire.ClientSnapshot
	err := server.CallAndDecode(ctx, wire.ClientRequest{Method: wire.MethodSnapshot, Group: c.group()}, &taken)
	if err == nil {
		return raft.Index(taken.Index), nil
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if remote.IsUnknownMethod(err) {
		err = fmt.Errorf("the server's version does not support on-demand snapshots; upgrade the server: %w", err)
	}
	return 0, fmt.Errorf("client: taking a snapshot on %s: %w", address, err)
}

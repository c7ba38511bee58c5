package client

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// TakeSnapshot makes the server at address take a snapshot and returns the last log index that the snapshot covers. It
// blocks until the snapshot is durable, which can take a long time if the state is large. If the server's latest
// snapshot is already up to date, no new snapshot is taken. No leader is needed. If the error matches ErrSnapshot, the
// snapshot failed but the server keeps running.
func (c *Client) TakeSnapshot(ctx context.Context, address string) (raft.Index, error) {
	k, err := c.dialPlain(ctx, address)
	if err != nil {
		return 0, fmt.Errorf("client: %s: %w", address, err)
	}
	defer k.close()
	k.endWith(ctx)
	answer, err := k.call(wire.ClientRequest{Method: wire.MethodSnapshot, Group: c.group()})
	if err == nil {
		var taken wire.ClientSnapshot
		err = answer.ClientValue(&taken)
		if err == nil {
			return raft.Index(taken.Index), nil
		}
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if unknownMethod(err) {
		err = fmt.Errorf("the server's version does not support on-demand snapshots; upgrade the server: %w", err)
	}
	return 0, fmt.Errorf("client: taking a snapshot on %s: %w", address, err)
}

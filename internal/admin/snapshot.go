package admin

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// TakeSnapshot implements client.Client.TakeSnapshot.
func (a *Admin) TakeSnapshot(ctx context.Context, address string) (raft.Index, error) {
	server := remote.Stream{Dialer: a.Servers().Dialer, Address: address}
	defer server.Close()
	var taken wire.ClientSnapshot
	err := server.CallAndDecode(ctx, wire.ClientRequest{Method: wire.MethodSnapshot, Group: a.Servers().ID}, &taken)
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

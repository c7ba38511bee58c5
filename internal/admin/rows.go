package admin

import (
	"context"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
)

// Rows returns a page of the group's stored rows, or else its tables. The read is linearizable.
//
// Any replica can answer, and a search for the leader waits for every server. So Rows first tries the known addresses. It
// skips those in failed, and adds to that set, so that a dead server delays only the first of many pages.
func (a *Admin) Rows(ctx context.Context, request wire.RowsRequest, failed map[string]bool) (wire.ClientRows, error) {
	servers := a.Servers()
	call := wire.ClientRequest{Method: wire.MethodRows, Group: servers.ID, Rows: &request}
	for _, address := range servers.Addresses() {
		if failed[address] {
			continue
		}
		var page wire.ClientRows
		server := remote.Stream{Dialer: servers.Dialer, Address: address}
		err := server.CallAndDecode(ctx, call, &page)
		server.Close()
		failed[address] = err != nil && wire.CodeOf(err) != wire.CodeNoGroup // The leader's answer decides what the caller gets.
		if err == nil || ctx.Err() != nil {
			return page, err
		}
	}
	var page wire.ClientRows
	err := a.askLeader(ctx, call, &page)
	return page, err
}

// Schema returns the group's active schema.
func (a *Admin) Schema(ctx context.Context) ([]string, error) {
	var schema wire.ClientSchema
	err := a.askLeader(ctx, wire.ClientRequest{Method: wire.MethodSchema, Group: a.Servers().ID}, &schema)
	return schema.Items, err
}

func (a *Admin) askLeader(ctx context.Context, request wire.ClientRequest, result any) error {
	leader := a.Servers().Leader()
	defer leader.Close()
	return a.callRepeatedly(ctx, leader, request, result)
}

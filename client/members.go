package client

import (
	"context"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Bootstrap lets the empty servers of a list begin their cluster, and returns when it exists. Servers that are not all on
// loopback wait for this call or for `oarlock bootstrap`. The client needs the address of one listed server, and the admin
// right. The call waits until all listed servers answer.
//
// Never call it at every start: servers whose disks are not mounted would begin a second, empty cluster. The error matches:
//
//   - ErrClusterExists if a server already has the cluster.
//   - ErrChangeImpossible if the servers' lists or options forbid a new cluster.
//   - ErrUnknown if ctx has ended, and the cluster may still begin. It is safe to repeat the call.
//   - ErrNotSent if ctx has ended before all servers answered.
func (c *Client) Bootstrap(ctx context.Context) error { return admin.Of(c).Bootstrap(ctx, nil) }

// ChangeMembership changes the group's members and returns the new membership once it is committed. The change is
// atomic and continues if the leader fails. It can take a long time, because new voters must catch up on the log before
// they may vote. It is safe to retry the call with the same change.
//
// A change that adds or replaces a server without its store id is made by ChangeAllGroups.
//
// Check errors in this order:
//
//   - ErrUnknown: the change may have started, in which case it continues. Call Members to see the outcome.
//   - ErrChangeAborted: a new server did not catch up, or the change was cancelled. The members are unchanged.
//   - ErrChangeImpossible, ErrChangeOpen, ErrChangeMoved, ErrChangeUnsafe, ErrNotSent: nothing was changed.
func (c *Client) ChangeMembership(ctx context.Context, change raft.MembershipChange) (raft.MembershipAt, error) {
	if admin.Invites(change) {
		parts, err := c.ChangeAllGroups(ctx, change, AllGroupsOptions{})
		if err != nil {
			return raft.MembershipAt{}, err
		}
		return parts[0].Members, nil
	}
	raw, err := c.call(ctx, OpChangeMembership, AppendChange(nil, change))
	if err != nil {
		return raft.MembershipAt{}, err
	}
	return ParseMembership(raw)
}

// PlanMembership is a dry run of ChangeMembership: it reports what the change would do without applying it. If the
// leader would refuse the change, the plan's Refused field holds the reason. If Refused matches ErrBusy, the refusal is
// temporary: try again.
func (c *Client) PlanMembership(ctx context.Context, change raft.MembershipChange) (raft.MembershipPlan, error) {
	if admin.Invites(change) {
		parts, err := c.PlanAllGroups(ctx, change, AllGroupsOptions{})
		if err != nil {
			return raft.MembershipPlan{}, err
		}
		return parts[0].Plan, nil
	}
	raw, err := c.call(ctx, OpPlanMembership, AppendChange(nil, change))
	if err != nil {
		return raft.MembershipPlan{}, err
	}
	return ParsePlan(raw)
}

// Members returns the committed membership, including any change in progress. The read is linearizable.
func (c *Client) Members(ctx context.Context) (raft.MembershipAt, error) {
	raw, err := c.call(ctx, OpMembers, nil)
	if err != nil {
		return raft.MembershipAt{}, err
	}
	return ParseMembership(raw)
}

// TransferLeadership transfers leadership to the given voter. Pass 0 to select the most suitable other voter. The call
// returns once the old leader has stepped down. Proposals are delayed during the transfer but are not lost. If the
// target is already the leader, the call does nothing.
//
// If the error matches ErrUnknown, leadership may have been transferred. After any other error, the leader is
// unchanged: ErrTransferFailed means that the target did not take over in time, ErrTransferTarget that the target
// cannot become leader, and ErrTransferOpen that another transfer is in progress.
func (c *Client) TransferLeadership(ctx context.Context, to raft.ServerID) error {
	_, err := c.call(ctx, OpTransferLeadership, AppendTransfer(nil, to))
	return err
}

// StepDown makes the leader step down, even if no other server can take over. If the response is lost, the error
// matches ErrUnknown. StepDown does not retry, because a retry could depose the next leader too.
func (c *Client) StepDown(ctx context.Context) error {
	_, err := c.call(ctx, OpStepDown, nil)
	return err
}

// AppendChange encodes change as the body of an OpChangeMembership or OpPlanMembership call and appends it to dst.
func AppendChange(dst []byte, change raft.MembershipChange) []byte {
	return wire.AppendClientChange(dst, change)
}

// AppendTransfer encodes the body of an OpTransferLeadership call and appends it to dst. Pass the id of the new leader,
// or 0 to select the most suitable other voter.
func AppendTransfer(dst []byte, to raft.ServerID) []byte {
	return clientcore.AppendTransfer(dst, to)
}

// ParseMembership decodes the result of OpMembers and OpChangeMembership. Errors match ErrMalformed.
func ParseMembership(result []byte) (raft.MembershipAt, error) { return wire.ParseMembership(result) }

// ParsePlan decodes the result of OpPlanMembership. Errors match ErrMalformed.
func ParsePlan(result []byte) (raft.MembershipPlan, error) { return wire.ParsePlan(result) }

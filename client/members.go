package client

import (
	"context"
	"encoding/binary"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ChangeMembership changes the members of the group, and returns the new membership when it is committed. The change is
// made completely or not at all. New voters receive the log first and vote when they have caught up, so a change can
// take long. It continues if the leader fails. You may repeat the call with the same change.
//
// Check errors in this order:
//
//   - ErrUnknown: the change may have begun; if so, it continues. Members shows the result.
//   - ErrChangeGivenUp: a new server did not catch up, or the change was cancelled. The group has its old members.
//   - ErrChangeImpossible, ErrChangeOpen, ErrChangeMoved, ErrChangeUnsafe, ErrNotSent: nothing was changed.
func (c *Client) ChangeMembership(ctx context.Context, change raft.MembershipChange) (raft.MembershipAt, error) {
	raw, err := c.call(ctx, OpChangeMembership, AppendChange(nil, change))
	if err != nil {
		return raft.MembershipAt{}, err
	}
	return ParseMembership(raw)
}

// PlanMembership returns what ChangeMembership would do now, without changing anything. If the leader would refuse the
// change, the plan's Refused says why. If Refused matches ErrBusy, the reason is temporary: try again.
func (c *Client) PlanMembership(ctx context.Context, change raft.MembershipChange) (raft.MembershipPlan, error) {
	raw, err := c.call(ctx, OpPlanMembership, AppendChange(nil, change))
	if err != nil {
		return raft.MembershipPlan{}, err
	}
	return ParsePlan(raw)
}

// Members returns the committed membership as of some moment after the call began. It shows a change that is in
// progress.
func (c *Client) Members(ctx context.Context) (raft.MembershipAt, error) {
	raw, err := c.call(ctx, OpMembers, nil)
	if err != nil {
		return raft.MembershipAt{}, err
	}
	return ParseMembership(raw)
}

// TransferLeadership transfers leadership to the voter to, or to the best other voter if to is 0. It returns when the
// old leader has stepped down. Proposals wait meanwhile, and are not lost. If to is already leader, it does nothing.
//
// If the error matches ErrUnknown, leadership may have been transferred. Otherwise the old leader is still leader:
// ErrTransferFailed means that the other server did not take over in time, ErrTransferTarget that it cannot lead, and
// ErrTransferOpen that another transfer is in progress.
func (c *Client) TransferLeadership(ctx context.Context, to raft.ServerID) error {
	_, err := c.call(ctx, OpTransferLeadership, AppendTransfer(nil, to))
	return err
}

// StepDown makes the leader step down, even if no other server can take over. If the answer is lost, the error matches
// ErrUnknown, and the call is not repeated.
func (c *Client) StepDown(ctx context.Context) error {
	_, err := c.call(ctx, OpStepDown, nil)
	return err
}

// AppendChange appends the encoded change to dst: the body of OpChangeMembership and OpPlanMembership.
func AppendChange(dst []byte, change raft.MembershipChange) []byte {
	return wire.AppendClientChange(dst, change)
}

// AppendTransfer appends the body of OpTransferLeadership to dst. to is the new leader, or 0 for the best other voter.
func AppendTransfer(dst []byte, to raft.ServerID) []byte {
	return binary.BigEndian.AppendUint64(dst, uint64(to))
}

// transferTo reads what AppendTransfer wrote; anything else names nobody that there is.
func transferTo(body []byte) raft.ServerID {
	if len(body) != 8 {
		return ^raft.ServerID(0)
	}
	return raft.ServerID(binary.BigEndian.Uint64(body))
}

// ParseMembership decodes the result of OpMembers and OpChangeMembership. Errors match ErrMalformed.
func ParseMembership(result []byte) (raft.MembershipAt, error) { return wire.ParseMembership(result) }

// ParsePlan decodes the result of OpPlanMembership. Errors match ErrMalformed.
func ParsePlan(result []byte) (raft.MembershipPlan, error) { return wire.ParsePlan(result) }

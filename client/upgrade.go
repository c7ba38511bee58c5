package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
)

// The types of Upgrade. Package server has the same types, and documents their fields.
type (
	// UpgradeAction is what Upgrade does.
	UpgradeAction = wire.UpgradeAction
	// UpgradeStatus describes the active version of a group, and what prevents the next step of an upgrade.
	UpgradeStatus = wire.UpgradeStatus
	// UpgradeBlocker names a member that prevents the next step of an upgrade, and gives the reason.
	UpgradeBlocker = wire.UpgradeBlocker
)

// The actions of Upgrade. docs/upgrades.md describes the procedures.
const (
	// UpgradeShow changes nothing, and needs only the right to read.
	UpgradeShow = wire.UpgradeShow
	// UpgradeFinalize lets the group use application versions, schemas and all other features that oarlock 0.2.0 lacks.
	// Afterwards, no member can go back to 0.2.0 or 0.1.0. Every member must be reachable and upgraded.
	UpgradeFinalize = wire.UpgradeFinalize
	// UpgradeFinalizeHeld is UpgradeFinalize and UpgradeHold in one step.
	UpgradeFinalizeHeld = wire.UpgradeFinalizeHeld
	// UpgradeHold stops the activation of new versions and schemas. The group must be finalized.
	UpgradeHold = wire.UpgradeHold
	// UpgradeRelease ends a hold.
	UpgradeRelease = wire.UpgradeRelease
)

// Upgrade has the leader perform an action, and returns the group's status after the action and the activations that
// follow from it. It waits up to 15 s for a leader. Every action can safely be repeated. If the error matches
// ErrUnknown, the action may have been performed; after any other error, nothing was changed. ErrUpgrade means that the
// leader has refused the action. To abort the call, cancel ctx; closing the Client does not abort it.
func (c *Client) Upgrade(ctx context.Context, action UpgradeAction) (status UpgradeStatus, err error) {
	request := wire.ClientRequest{Method: wire.MethodUpgrade, Group: c.group(), Upgrade: action}
	if action == UpgradeShow {
		request.Method = wire.MethodUpgradeStatus
	}
	leader := c.servers().Leader()
	defer leader.Close()
	err = c.callRepeatedly(ctx, leader, request, &status)
	if action != UpgradeShow {
		err = withOutcome(leader, err)
	}
	return status, err
}

// callRepeatedly sends an admin request. It retries until the request has a result, is refused for good, or has kept
// failing for stepRetryMax. A request to a chosen server is not repeated once it may have been executed.
func (c *Client) callRepeatedly(ctx context.Context, s *remote.Stream, request wire.ClientRequest, result any) error {
	var firstFailure time.Time
	for {
		err := s.CallAndDecode(ctx, request, result)
		if firstFailure.IsZero() {
			firstFailure = time.Now()
		}
		var mayHaveMoved bool
		if wire.CodeOf(err) == wire.CodeNoGroup {
			var ended error
			if mayHaveMoved, ended = c.doubtShard(); ended != nil {
				return ended
			}
		}
		switch code := wire.CodeOf(err); {
		case err == nil:
			return nil
		case code.Class() == wire.ClassUsage, code.Class() == wire.ClassResult, code.Lasts(), code == wire.CodeNoGroup && !mayHaveMoved,
			!s.FollowsLeader() && s.MaybeExecuted, time.Since(firstFailure) >= stepRetryMax:
			return explainOldServer(s, err)
		case ctx.Err() != nil && errors.Is(err, context.Cause(ctx)):
			return err
		case code != wire.CodeBusy:
			s.Close() // the next attempt looks for the leader again
		}
		if !remote.Sleep(ctx, stepPause) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// explainOldServer adds the way out to the error of a server that lacks a method.
func explainOldServer(s *remote.Stream, err error) error {
	if remote.IsUnknownMethod(err) {
		return fmt.Errorf("server %d runs oarlock 0.2.0 or older, which has no upgrade commands and no state checks; "+
			"upgrade the server first: %w", s.Hello.Server, err)
	}
	return err
}

// withOutcome makes the error of a request with an effect match ErrUnknown if any attempt may have been executed.
// Otherwise, wire.ClassOf reports the error as a refusal.
func withOutcome(s *remote.Stream, err error) error {
	switch {
	case err == nil, errors.Is(err, ErrUnknown):
		return err
	case s.MaybeExecuted:
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	case wire.ClassOf(err) == wire.ClassUnknown:
		return fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	return err
}

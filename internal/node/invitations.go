package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// This file has the invited server's part of an addition; package admin has the caller's (design/members.md#invitations).
// The caller repeats its invitation until the answer is a store id or a refusal.

// shownFailuresMax limits the unreachable members that the refusal of an invitation names.
const shownFailuresMax = 7

var errOpeningStore = fmt.Errorf("%w: the server is opening its new store", wire.ErrBusy)

// acceptInvitations makes one of the node's servers answer invitations.
func (n *Node) acceptInvitations(s *Server) {
	internals.Of(s).OnInvitation(func(invitation wire.Invitation, done server.Completion) {
		ctx, cancel := context.WithTimeout(context.Background(), joinAttemptTimeout)
		s.tasks.Go(func() {
			defer cancel()
			select {
			case <-s.Done():
			case <-ctx.Done():
			}
		})
		s.tasks.Go(func() {
			defer cancel()
			switch err := n.answerInvitation(ctx, s, invitation); {
			case err == nil:
				done.Complete(s.store[:], nil)
			case ctx.Err() != nil, errors.Is(err, wire.ErrBusy):
				done.Complete(nil, wire.Reword(wire.ErrBusy, "%v", err))
			default:
				done.Complete(nil, wire.Reword(wire.ErrChangeImpossible, "%v", err))
			}
		})
	})
}

// answerInvitation returns nil if the store of s can be added to the cluster now.
func (n *Node) answerInvitation(ctx context.Context, s *Server, invitation wire.Invitation) error {
	spec := *n.spec
	spec.invitedBy = invitation.Members
	if !s.spec.waiting {
		return n.checkInvitedStore(ctx, s, &spec, invitation)
	}
	if len(n.invited) > 0 {
		return errOpeningStore
	}
	answers, err := spec.surveyList(ctx)
	if err != nil {
		return err
	}
	membership, err := spec.checkInvitation(ctx, answers, invitation)
	if err != nil {
		return err
	}
	var silent []raft.ServerID
	for _, m := range membership.Members() {
		if m.ID != n.id && answers.of(m.ID) == nil {
			silent = append(silent, m.ID)
		}
	}
	select {
	case n.invited <- answers:
		s.logger.Info("accepted an invitation to the cluster", "silent_members", silent)
	default: // Another invitation was faster.
	}
	return errOpeningStore
}

// checkInvitation returns the cluster's members, or the reason why a waiting server must not create a store for it.
func (s *Spec) checkInvitation(ctx context.Context, answers listAnswers, invitation wire.Invitation) (none raft.Membership, err error) {
	if err := answers.requireOneHistory(); err != nil {
		return none, err
	}
	if !slices.ContainsFunc(answers, func(a remote.Answer) bool { return a.Replica().Born && a.Replica().History == invitation.History }) {
		err := errors.New("it reaches no member of the cluster; check its network and its certificate")
		failed := slices.DeleteFunc(slices.Clone(answers), func(a remote.Answer) bool { return a.Err == nil })
		for _, a := range failed[:min(len(failed), shownFailuresMax)] {
			err = fmt.Errorf("%w (%s: %w)", err, a.Address, a.Err)
		}
		return none, err
	}
	membership, err := s.confirmedMembership(ctx)
	if err != nil {
		return none, fmt.Errorf("%w: %w", wire.ErrBusy, err)
	}
	if m, exists := membership.Member(s.Self.ID); exists && !invitation.Replace {
		return none, s.memberExistsError(m)
	}
	return membership, nil
}

// createListedStore makes one attempt to create the store of a waiting node. An invited store never asks to be added,
// because the caller chooses its role, and may remove another member in the same change.
func (n *Node) createListedStore(waiting *serverRun) error {
	select {
	case answers := <-n.invited:
		if err := n.spec.prepareJoin(answers); err != nil {
			return err
		}
		return FormatJoining(n.spec)
	default:
		return n.spec.createStore(n.closing, n.options, internals.Of(waiting).TakeBootstrapPermission())
	}
}

// checkInvitedStore returns an error unless the store and the program of s fit the cluster.
func (n *Node) checkInvitedStore(ctx context.Context, s *Server, spec *Spec, invitation wire.Invitation) error {
	own, _ := s.GroupStatus(raft.DefaultGroup)
	switch {
	case own.History != invitation.History && (own.History != "" || s.list.Begins != ""):
		return fmt.Errorf("it has begun a separate cluster with the same name; back up its data if you need it, move %s away, "+
			"and start it with %s", spec.Self.Dir, wire.NoBootstrapOption)
	case !n.groupsOpen.Load(): // A server is added to the groups that it has opened.
		return errOpeningStore
	case !n.options.Witness && !appname.Match(own.Applications, invitation.Applications):
		runs, wanted := own.Applications[0], invitation.Applications[0]
		return fmt.Errorf("it runs %s, but the cluster runs %s: %s", appname.Describe(runs), appname.Describe(wanted), appname.Advice(runs, wanted))
	}
	c, err := spec.clientOfOthers()
	if err != nil {
		return err
	}
	defer c.Close() //nolint:errcheck // The client has no session to close.
	if n.options.Witness {
		return RefuseWitness(ctx, c, n.id)
	}
	return RefuseOtherVersion(ctx, c, n.id, own.Upgrade)
}

// addAdvice returns the command that admits this server while it waits.
func (s *Spec) addAdvice() string {
	return fmt.Sprintf("`oarlock member add %d@%s`", s.Self.ID, shell.Word(s.Self.Address))
}

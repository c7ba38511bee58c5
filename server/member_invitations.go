package server

import (
	"bytes"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
)

// OnInvitation sets the function that answers invitations, which must not block. Call it before any client is served.
func (p placement) OnInvitation(answer func(wire.Invitation, Completion)) {
	p.s.answerInvitation = answer
}

// TakeBootstrapPermission reports whether an operator has permitted a new cluster since the last call.
func (p placement) TakeBootstrapPermission() bool { return p.s.bootstrapPermitted.Swap(false) }

// submitInvitation passes an invitation to the node, if it is meant for this server.
func (s *Server) submitInvitation(body []byte, done Completion) {
	var invitation wire.Invitation
	err := wire.DecodeClientValue(bytes.Clone(body), &invitation)
	switch own := s.shared.Identity(); {
	case err != nil:
		done.Complete(nil, err)
	case !bytes.Equal(invitation.Cluster, own.Cluster[:]) || invitation.Server != uint64(own.Server):
		done.Complete(nil, fmt.Errorf("%w: the invitation is not for server %d of cluster %s; check the address and the cluster's name",
			ErrChangeImpossible, own.Server, own.Cluster))
	case len(invitation.Members) > wire.MembersMax: // The server would dial them all.
		done.Complete(nil, fmt.Errorf("%w: the invitation names %d members, but the limit is %d", ErrMalformed, len(invitation.Members), wire.MembersMax))
	case s.answerInvitation == nil:
		done.Complete(nil, fmt.Errorf("%w: server %d does not start from a list of members; pass its store id", ErrChangeImpossible, own.Server))
	default:
		s.answerInvitation(invitation, done)
	}
}

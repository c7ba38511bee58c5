package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// A witness stores the log and the snapshots, and runs no application (design/members.md#witnesses). This file has what
// differs for its node.

// forRole returns the options without the application if they describe a witness, and otherwise unchanged.
func (o Options) forRole() Options {
	if o.Witness {
		o.Machine, o.OpenMachine, o.Kinds = nil, nil, nil
		o.Renew = func(bool) (statemachine.StateMachine, error) { return nil, nil }
	}
	return o
}

// CheckWitness returns an error if the options describe a witness that could never start.
func CheckWitness(s *Spec, o Options) error {
	switch {
	case o.Witness && o.OpenGroups != nil:
		return s.Invalid("member", "server %d is a witness, so it cannot open further groups", s.Self.ID)
	case o.Witness && s.Self.Spare:
		return s.Invalid("member", "server %d is a witness, so it cannot be a spare", s.Self.ID)
	}
	return nil
}

// RefuseFirstWitness returns an error if a witness would create or restore a cluster as the voter with the lowest id. That
// server's program gives the cluster its limits.
func RefuseFirstWitness(s *Spec, o Options) error {
	if voters := s.listedVoters(); !o.Witness || len(voters) == 0 || voters[0] != s.Self.ID {
		return nil
	}
	return s.Invalid("member", "server %d is a witness, but the server with the lowest id must run the application of a new "+
		"cluster; nothing was written: give the witness a higher id", s.Self.ID)
}

// RefuseWitness returns an error if a witness must not be added because any server has a second group. The leader checks
// that only for voters, and only for its own groups.
func RefuseWitness(ctx context.Context, c *client.Client, id raft.ServerID) error {
	groups, err := c.Groups(ctx)
	if err == nil && slices.ContainsFunc(groups, func(g raft.GroupID) bool { return g != raft.DefaultGroup }) {
		return fmt.Errorf("%w: server %d is a witness, but the cluster has several groups or shards; nothing was changed: "+
			"run the application on that server", wire.ErrChangeImpossible, id)
	}
	return err
}

package node

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A cluster that a list of members begins from a backup has one voter at first. If that voter acknowledged a write and
// lost its disk, all servers would be empty again, and begin a second history. So it refuses commands until a majority
// of the list are voters (decision 134).

// heldVotersMax limits the voters that commands wait for. In a cluster with shards, further servers join as learners.
const heldVotersMax = 5

// holdCommands makes the member's next store refuse commands until a majority of the list are voters. Spares do not count.
func (s *Spec) holdCommands() error {
	return s.Self.Dir.HoldCommands(min(len(s.listedVoters())/2+1, heldVotersMax))
}

// readList returns what the server reports about its list, and the number of voters that commands wait for, or 0.
func (s *Spec) readList() (list wire.ClientList, voters int, err error) {
	if list, err = s.announcedList(); err == nil && s.Log.Kind != LogMemory {
		voters, err = s.Self.Dir.HeldCommands()
	}
	list.Held = voters > 0
	return list, voters, err
}

// releaseCommands lets the server accept commands once the cluster has enough voters.
func (s *Server) releaseCommands(ctx context.Context) {
	for list := s.list; list.Held; {
		problem := heldError(s.heldVoters)
		g, _ := s.GroupStatus(raft.DefaultGroup)
		if len(g.Membership.Voters) >= s.heldVoters && !g.Membership.Changing() && g.MembershipIndex <= g.Commit {
			list.Held = false
			s.InternalPlacement().SetList(list)
			problem = s.spec.Self.Dir.ReleaseCommands() // If that fails, the next start tries again.
		}
		s.SetProblem(datadir.HeldName, problem)
		if !sleep(ctx, joinCheckInterval) {
			return
		}
	}
}

func heldError(voters int) error {
	return fmt.Errorf("the restored cluster accepts no command until it has %d voters: start the other listed servers", voters)
}

// awaitRelease waits until the node's server accepts commands, or ctx is done.
func (n *Node) awaitRelease(ctx context.Context) error {
	for {
		voters, err := n.spec.Self.Dir.HeldCommands()
		if err != nil || voters == 0 {
			return err
		}
		err = heldError(voters)
		n.tasks.joinErr.Store(&err)
		if !sleep(ctx, joinCheckInterval) {
			return context.Cause(ctx)
		}
	}
}

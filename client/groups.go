package client

import (
	"context"
	"time"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// ErrSeveralGroups means that an operation on the whole cluster was refused, because it would cover only the default
// group. The message names the other groups. Set Options.Group to work on one group at a time.
var ErrSeveralGroups = admin.ErrSeveralGroups

// RequireSingleGroup checks that an operation on this client's group, such as a membership change, covers the whole
// cluster. If Groups finds a group other than raft.DefaultGroup, the error matches ErrSeveralGroups. If Options.Group
// is set, the caller has chosen one group, and RequireSingleGroup returns nil without asking any server.
//
// Shards count as groups. ChangeAllGroups covers them.
func (c *Client) RequireSingleGroup(ctx context.Context) error {
	return admin.Of(c).RequireSingleGroup(ctx)
}

// Groups returns the ids of the cluster's groups in ascending order, including groups that a server has stored but not
// opened. It asks every server that the client knows or learns of, because a server need not host every group. Servers
// that do not answer are skipped, so a group is missed if none of its servers answers.
//
// If no server answers, Groups retries for up to 10 s or until ctx is done. The error then matches ErrNotSent.
func (c *Client) Groups(ctx context.Context) ([]raft.GroupID, error) {
	return admin.Of(c).Groups(ctx)
}

// ApplicationGroups is like Groups, but leaves out the catalog and the shards. It reports whether there is a catalog.
func (c *Client) ApplicationGroups(ctx context.Context) (groups []raft.GroupID, hasCatalog bool, err error) {
	return admin.Of(c).ApplicationGroups(ctx)
}

// AllGroupsOptions are the settings of an admin request that covers all groups. The zero value is valid.
type AllGroupsOptions struct {
	// RetryTime is how long a group's request is repeated while its leader refuses it for a possibly temporary reason. For example,
	// a leader needs an election timeout to notice that a server has stopped. Default: 2 s. If it is negative, nothing is repeated.
	RetryTime time.Duration
	// Progress is called after each group that is done, one call at a time. It may be nil.
	Progress func(done, total int)
}

// TransferAllGroups transfers leadership in all groups, or in Options.Group if that is set. It returns the groups that
// the request concerns, in ascending order.
//
// If from is not 0, the request concerns the groups that this server leads. If to is not 0, it concerns the groups in
// which that server is a voter, and makes it their leader. Otherwise each leader chooses its successor. At least one of
// the two must be given. With stepDown, a leader steps down even if no server can take over; to must then be 0.
//
// The catalog chooses the leaders of shards, so shards are skipped. If Options.Group is a shard, to must be given, and
// becomes its preferred leader: see MoveShard.
//
// All groups are checked first. If the error matches ErrUnknown, some leaders may have changed. Repeat the call then.
func (c *Client) TransferAllGroups(ctx context.Context, from, to raft.ServerID, stepDown bool, o AllGroupsOptions) ([]raft.GroupID, error) {
	return admin.Of(c).MoveLeaders(ctx, admin.Transfer{From: from, To: to, StepDown: stepDown}, admin.AllGroupsOptions(o))
}

// GroupChange is one group's part of a membership change that covers all groups.
// For its fields, see [github.com/oarlock/oarlock/internal/admin.GroupChange].
type GroupChange = admin.GroupChange

// ChangeAllGroups makes a membership change in every group that it concerns, or in Options.Group if that is set. It
// returns those groups in ascending order.
//
// A server is added to the groups that it has opened. If a group runs on all other voters of the default group, but the new
// server has not opened it, the error matches ErrSeveralGroups. Every other change concerns the groups that have the server as a
// member. A new store must have opened all groups in which it replaces an old one. MembershipChange.From needs a single group.
//
// An addition or a replacement without a store id names a server that has started from a list of members, and waits. The
// call invites that server to create a store, and waits for other changes to end. An addition fails with ErrChangeImpossible
// unless each member that answers lists the new server, or may not bootstrap. A spare becomes a learner.
//
// The call also waits until the catalog and the shards reflect the default group's change; a new server gets its shards
// afterwards. With a catalog, an added voter becomes a learner of the default group if the group already has five voters.
// If the change only adds voters, such a learner may then take over a vote from a zone that could stop the cluster.
// Unless the change is forced, a server with shards cannot be removed (see Drain), and a store is replaced only if all
// its shards have a majority without it.
//
// Nothing is changed unless every leader accepts its plan. The change is atomic in each group, but not across groups.
// The default group comes last. If the error matches ErrUnknown, some groups may have changed: repeat the call, which
// continues the work. The other errors are those of ChangeMembership.
func (c *Client) ChangeAllGroups(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) ([]GroupChange, error) {
	return admin.Of(c).ChangeAllGroups(ctx, change, admin.AllGroupsOptions(o))
}

// PlanAllGroups is a dry run of ChangeAllGroups. If a leader would refuse its part, the reason is in that group's plan.
func (c *Client) PlanAllGroups(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) ([]GroupChange, error) {
	return admin.Of(c).PlanAllGroups(ctx, change, admin.AllGroupsOptions(o))
}

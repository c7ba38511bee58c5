// Package admin implements the administration of a running cluster: backups, rollbacks, the recovery of shards, state
// checks, upgrades, changes of members and leaders, drains and balancing. The methods of client.Client forward to an
// [Admin], and their comments state what each operation promises. The command, the node and the C library get the Admin
// of their client from [Of].
//
// The package sees the client only as a [Cluster], and reaches single servers through package remote.
//
// An operation works on a list of groups, which may have one element. groups.go makes the lists. stepGroups stops at the
// first failure, and callEach returns every group's result. member_checks.go has the checks before a change of members.
package admin

import (
	"context"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Cluster is the part of client.Client that this package needs. It works on one group. All methods are safe for concurrent use.
type Cluster interface {
	Calls
	// ChosenGroup returns the group that the user has limited the client to, or 0.
	ChosenGroup() raft.GroupID
	// CommandBytesMax returns the highest limit for a command or query among the connected servers, or 0 if there is none.
	// It forgets a server that has disconnected, because that may return with a higher limit.
	CommandBytesMax() int
	// Servers returns a remote.Group, for contacting the group's servers individually.
	Servers() remote.Group
	// Addresses returns all addresses that the client knows, and those that the user has configured for server ids. It
	// fails if the client is closed.
	Addresses() (known []string, configured map[raft.ServerID]string, err error)
	// Shared returns the client of a group. Such clients share their connections with each other, and work until this
	// client is closed.
	Shared(group raft.GroupID) Cluster
	// WithSeparate calls use with a new client of a group, which has its own connections, and then closes that client.
	WithSeparate(group raft.GroupID, use func(Cluster) error) error
	// CatalogStage returns a status whose fields Catalog and CatalogStarting are current.
	CatalogStage(ctx context.Context) (wire.UpgradeStatus, error)
	// StartCatalog creates the catalog if necessary, and waits until it is active.
	StartCatalog(ctx context.Context) error
	// DoubtShard is called when no server has the group. It reports whether the group is a shard that may have moved. ended
	// is set if the shard was deleted or its group was replaced.
	DoubtShard() (mayHaveMoved bool, ended error)
}

// Calls are the ordinary calls of client.Client. They find the group's leader, and retry until ctx is done.
type Calls interface {
	catalog.Caller
	Status(ctx context.Context) (remote.Status, error)
	Members(ctx context.Context) (raft.MembershipAt, error)
	PlanMembership(ctx context.Context, change raft.MembershipChange) (raft.MembershipPlan, error)
	ChangeMembership(ctx context.Context, change raft.MembershipChange) (raft.MembershipAt, error)
	TransferLeadership(ctx context.Context, to raft.ServerID) error
	StepDown(ctx context.Context) error
}

// Admin has the operations on a cluster. It keeps no state between them.
type Admin struct{ Cluster }

func (a *Admin) group(id raft.GroupID) *Admin { return &Admin{a.Shared(id)} }

// Handle is embedded in client.Client. It lets Of find the client's Cluster, and adds no public name to the client.
type Handle struct{ cluster Cluster }

// NewHandle returns the handle of a cluster.
func NewHandle(c Cluster) Handle { return Handle{c} }

func (h *Handle) admin() *Admin { return &Admin{h.cluster} }

// Of returns the Admin of a *client.Client. Front ends use it, because a new method of the client would be public for ever.
func Of(client interface{ admin() *Admin }) *Admin { return client.admin() }

package oarlock

import (
	"context"

	"github.com/oarlock/oarlock/internal/launch"
)

// ParseMembers reads a list of members for [Run], such as "1@10.0.0.1:4501,2@10.0.0.2:4501,3@10.0.0.3:4501". The flag
// --members of `oarlock node` has the same notation.
// Commas, spaces and line breaks all separate members. A comma needs a member on each side.
func ParseMembers(list string) ([]Member, error) { return launch.ParseMembers(list) }

// Add admits servers that wait in [Run], and returns when they vote. Each member needs its ID and its Address. Any node of
// the cluster can make the call, and it is safe to repeat. Concurrent calls take turns. A spare becomes a
// learner, and so does a server of a cluster that has shards and five voters.
//
// A member whose list has only loopback addresses must have Options.NoBootstrap, or list the new servers. Members that
// do not answer are logged.
// For other roles, or to remove a server in the same change, call ChangeAllGroups of [Node.Client].
func (n *Node) Add(ctx context.Context, members ...Member) error {
	return withGroupAdvice(n.node.Add(ctx, members...))
}

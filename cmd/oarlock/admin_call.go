package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// adminCall holds the state of one run of a member or leader command.
type adminCall struct {
	flags   *memberFlags
	conf    *config.Config
	written []config.Member // the members in the file, before any was followed to another address
	cluster inspect.Cluster
	pool    *remote.Pool
	client  *client.Client
	ctx     context.Context
	group   raft.GroupID // the group that the command works on; never 0
	// sharded is set by prepareChange if the change concerns a catalog.
	sharded bool
	// answers are those of awaitLeader's last search.
	answers []inspect.Answer
	// These are from refuseIncompatible, so that several new servers cost few more questions than one.
	comparedLeader  *inspect.Answer
	acceptedProgram *client.UpgradeStatus
}

// intendedMember returns a member as the operator has described it. A change must probe the place that it is about to
// record, not the one where the server was found. newAddress may be empty.
func (g *adminCall) intendedMember(id raft.ServerID, newAddress string) (config.Member, error) {
	m, err := g.conf.Member(id)
	for _, written := range g.written {
		if written.ID == id {
			m = written
		}
	}
	if newAddress != "" && m.ClientAddress != "" && m.ClientAddress == m.Address {
		m.ClientAddress = newAddress // One port serves servers and clients, also at a new address.
	}
	return m, err
}

// targetArgs returns the command-line arguments that select this cluster and group, for use in suggested commands.
func (g *adminCall) targetArgs() string {
	return g.cluster.TargetArgs(g.group, g.flags.group.id != 0)
}

// inspectCluster prepares to ask the servers of a configuration.
func inspectCluster(conf *config.Config) inspect.Cluster {
	return inspect.Cluster{
		Config: conf, Dialer: adminDialer(conf, clientTLS),
		StartAdvice: func() string { return startAdvice("them", conf.Path(), "ID") },
	}
}

// adminDialer returns the way to the servers of a configuration. If the TLS files are unusable, every connection fails
// with that error.
func adminDialer(conf *config.Config, files config.TLS) remote.Dialer {
	dial, err := newDialerWith(conf, files)
	if err != nil {
		dial = func(context.Context, string) (net.Conn, error) { return nil, err }
	}
	return remote.Dialer{Dial: dial, Cluster: conf.Cluster, ResponseBytesMax: statusBytesMax}
}

// electionTime returns how long an ordinary election may take. A shorter time without a leader is not reported.
func (g *adminCall) electionTime() time.Duration {
	return 2*g.cluster.ElectionTimeout(g.answers...) + time.Second
}

// prepareChange waits for a leader, and then reports whether a change must cover several groups.
func (g *adminCall) prepareChange() (several bool, err error) {
	if err := g.awaitLeader(); err != nil {
		return false, err
	}
	// The groups are listed only now, so that servers which have started during the wait are asked too.
	err = g.client.RequireSingleGroup(g.ctx)
	if several = errors.Is(err, client.ErrSeveralGroups); err != nil && !several {
		return false, err
	}
	if chosen := g.flags.group.id; several || chosen == raft.DefaultGroup || chosen >= wire.CatalogGroup {
		g.sharded = g.cluster.HasCatalog()
	}
	return several || g.sharded, nil
}

// awaitLeader waits up to --timeout for a leader, and tells the user if that takes longer than an election. It also
// succeeds if the members name a leader that this command cannot ask, because the client may still be redirected to it.
func (g *adminCall) awaitLeader() error {
	o, err := g.cluster.FindLeader(g.ctx, g.group, g.electionTime())
	g.answers = o.Answers
	if err != nil && (o.IsHopeless() || g.ctx.Err() != nil) {
		return err
	}
	if _, reportedLeader := o.MostCurrent(); err == nil || reportedLeader != 0 {
		return g.avoidServers(o.Strays)
	}
	fmt.Fprintf(stderr, "%v; waiting up to %v for a leader\n", err, g.flags.timeout)
	if o, err = g.cluster.FindLeader(g.ctx, g.group, g.flags.timeout); err != nil {
		return err
	}
	g.answers = o.Answers
	return g.avoidServers(o.Strays)
}

// avoidServers replaces the command's client with one that does not start at the given servers. A server that was
// bootstrapped separately could otherwise accept the change as leader of its own, separate cluster.
func (g *adminCall) avoidServers(ids []raft.ServerID) error {
	if len(ids) == 0 {
		return nil
	}
	c, err := newPooledAdminClient(g.conf, g.pool, g.flags.group.id, ids...)
	if err != nil {
		return err
	}
	old := g.client
	g.client = c
	return old.Close()
}

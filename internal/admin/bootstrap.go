package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// This file has the caller's part of a bootstrap (design/members.md#the-permission-to-bootstrap). A permission lasts for one
// attempt of one server, so the caller repeats it until the cluster exists.

// bootstrapPause is the pause between two rounds of permissions.
const bootstrapPause = 200 * time.Millisecond

// bootstrap is one call of Bootstrap.
type bootstrap struct {
	dialer    remote.Dialer
	addresses []string // those that the caller has given
	// sawNoCluster is set once all servers have answered without a cluster. A cluster that appears later is a success.
	sawNoCluster bool
}

// Bootstrap implements client.Client.Bootstrap. onWait, which may be nil, receives the reason after each round in vain.
func (a *Admin) Bootstrap(ctx context.Context, onWait func(reason error)) error {
	b := bootstrap{dialer: a.Servers().Dialer.AnyHistory()}
	var reason error
	for {
		var err error
		if b.addresses, _, err = a.Addresses(); err != nil {
			return err
		}
		wait, err := b.round(ctx)
		if wait == nil || err != nil {
			return err
		}
		if reason == nil || ctx.Err() == nil { // The end of ctx makes every server look silent.
			reason = wait
		}
		if onWait != nil {
			onWait(reason)
		}
		if !clock.Sleep(ctx, bootstrapPause) {
			return b.interrupted(context.Cause(ctx), reason)
		}
	}
}

// interrupted does not wrap the reason, whose errors describe single requests and not the bootstrap.
func (b *bootstrap) interrupted(cause, reason error) error {
	if b.sawNoCluster {
		return fmt.Errorf("%w: %w: %s; the cluster may still begin, and it is safe to repeat the bootstrap", wire.ErrUnknown, cause, reason.Error())
	}
	return fmt.Errorf("%w: %w: %s; a new cluster needs all listed servers, so nothing was changed", wire.ErrNotSent, cause, reason.Error())
}

// round asks all servers, and permits those that wait. It returns why another round is needed, or else the outcome.
func (b *bootstrap) round(ctx context.Context) (wait, err error) {
	answers, list := b.survey(ctx)
	if at := slices.IndexFunc(answers, func(a remote.Answer) bool { return a.Replica().Born }); at >= 0 {
		if b.sawNoCluster {
			return nil, nil
		}
		return nil, fmt.Errorf("%w: server %d has it; nothing was changed", wire.ErrClusterExists, answers[at].Server)
	}
	for _, a := range answers {
		if err := refuseBootstrap(a, list); err != nil {
			return nil, err
		}
	}
	if wait := findSilent(answers, list); wait != nil {
		return wait, nil
	}
	b.sawNoCluster = true
	for _, a := range answers {
		if needsPermission := a.List.Waiting && a.List.NoBootstrap != nil && *a.List.NoBootstrap; !needsPermission {
			continue
		}
		server := remote.Stream{Dialer: b.dialer, Address: a.Address}
		err := server.CallAndDecode(ctx, wire.ClientRequest{Method: wire.MethodBootstrap, Group: raft.DefaultGroup}, new(bool))
		server.Close()
		if remote.RefusesClient(err) {
			return nil, fmt.Errorf("server %d: %w", a.Server, err)
		} else if err != nil { // A server closes its connections when it opens its new store.
			wait = fmt.Errorf("server %d: %w", a.Server, err)
		}
	}
	return cmp.Or(wait, describeUnfinished(answers)), nil
}

// survey asks the given servers, and then the others in the list of the first that answers.
func (b *bootstrap) survey(ctx context.Context) (answers []remote.Answer, list []wire.ClientAddress) {
	question := remote.Question{Dialer: b.dialer, Group: raft.DefaultGroup, Timeout: b.dialer.Timeout()}
	answers = (&remote.Survey{Question: question, Addresses: b.addresses}).All(ctx)
	first := slices.IndexFunc(answers, func(a remote.Answer) bool { return a.Err == nil })
	if first < 0 {
		return answers, nil
	}
	list, question.Dialer.Cluster = answers[first].List.Members, answers[first].Cluster
	var others []string
	for _, m := range list {
		if !hasAnswered(answers, m.ID) && !slices.Contains(b.addresses, m.Address) {
			others = append(others, m.Address)
		}
	}
	return append(answers, (&remote.Survey{Question: question, Addresses: others}).All(ctx)...), list
}

func hasAnswered(answers []remote.Answer, id uint64) bool {
	return slices.ContainsFunc(answers, func(a remote.Answer) bool { return a.Err == nil && uint64(a.Server) == id })
}

// refuseBootstrap returns an error if the answer shows that waiting would not help.
func refuseBootstrap(a remote.Answer, list []wire.ClientAddress) error {
	lacks := func(m wire.ClientAddress) bool { return !slices.Contains(a.List.Members, m) }
	var why string
	switch {
	case remote.RefusesClient(a.Err):
		return fmt.Errorf("%s: %w", a.Address, a.Err)
	case a.Err != nil:
		return nil
	case len(a.List.Members) == 0:
		why = "does not start from a list of members, so it needs no bootstrap"
	case len(a.List.Members) != len(list) || slices.ContainsFunc(list, lacks):
		why = "has another list of members: start all servers with the same list"
	case a.List.Begins == wire.BeginsFromPlacedBackup:
		why = "has a backup in its data directory, which needs no bootstrap: see its log"
	case a.List.Begins == "":
		why = "must not begin a cluster, because it has seen one, or has " + wire.NoBootstrapOption + ": see its log"
	default:
		return nil
	}
	return wire.Reword(wire.ErrChangeImpossible, "server %d at %s %s", a.Server, a.Address, why)
}

// findSilent returns an error that names a server which has not answered. That server may have the cluster.
func findSilent(answers []remote.Answer, list []wire.ClientAddress) error {
	for _, a := range answers {
		if a.Err != nil {
			return fmt.Errorf("%s does not answer: %w", a.Address, a.Err)
		}
	}
	for _, m := range list {
		if !hasAnswered(answers, m.ID) {
			return fmt.Errorf("another server than server %d answers at %s", m.ID, m.Address)
		}
	}
	return nil
}

// describeUnfinished returns what the servers wait for, apart from their permission.
func describeUnfinished(answers []remote.Answer) error {
	for _, a := range answers {
		for _, problem := range a.Status.Troubles {
			if a.Status.Kinds.Of(problem) != wire.KindNeedsBootstrap {
				return fmt.Errorf("server %d reports: %s", a.Server, problem)
			}
		}
	}
	return errors.New("the servers have not finished creating the cluster")
}

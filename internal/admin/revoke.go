package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ErrNoRevocations reports a server that knows only its own files of revoked names.
var ErrNoRevocations = errors.New("it has oarlock 0.11.0, which reads only its own file of revoked names")

// A RevokeOutcome is what one server has answered to Revoke.
type RevokeOutcome struct {
	Server  raft.ServerID // 0 if nobody knows who has the address
	Address string
	Result  wire.RevokeResult
	Err     error
}

// Revoke sends a request to every server that it can find, in the order of their ids. It needs no leader and no majority.
func (a *Admin) Revoke(ctx context.Context, request wire.RevokeRequest) []RevokeOutcome {
	servers := a.Servers()
	outcomes := outcomesOf(servers.Survey(ctx))
	var calls sync.WaitGroup
	for i := range outcomes {
		o := &outcomes[i]
		if o.Err != nil {
			continue
		}
		calls.Go(func() {
			server := remote.Stream{Dialer: servers.Dialer, Address: o.Address}
			defer server.Close()
			o.Result, o.Err = server.Revoke(ctx, request)
			if errors.Is(o.Err, wire.ErrMalformed) && !server.MaybeExecuted { // It does not know the method.
				o.Err = ErrNoRevocations
			}
		})
	}
	calls.Wait()
	return outcomes
}

// outcomesOf returns one element for each server that has answered, and for each member that another server has named.
// Addresses that belong to no member matter only if no server has answered.
func outcomesOf(answers []remote.Answer) (outcomes []RevokeOutcome) {
	add := func(o RevokeOutcome) {
		if !slices.ContainsFunc(outcomes, func(known RevokeOutcome) bool { return known.Server == o.Server }) {
			outcomes = append(outcomes, o)
		}
	}
	failures := make(map[string]error)
	for _, answer := range answers {
		if answer.Server != 0 {
			add(RevokeOutcome{Server: answer.Server, Address: answer.Address})
		}
		failures[answer.Address] = answer.Err
	}
	for _, answer := range answers {
		for _, m := range answer.Members {
			cause := cmp.Or(failures[m.Address], errors.New("no server knows an address at which it serves clients"))
			add(RevokeOutcome{Server: raft.ServerID(m.ID), Address: m.Address, Err: fmt.Errorf("%w: %w", wire.ErrNotSent, cause)})
		}
	}
	if len(outcomes) == 0 {
		for _, answer := range answers {
			outcomes = append(outcomes, RevokeOutcome{Address: answer.Address, Err: answer.Err})
		}
	}
	slices.SortStableFunc(outcomes, func(a, b RevokeOutcome) int { return cmp.Compare(a.Server, b.Server) })
	return outcomes
}

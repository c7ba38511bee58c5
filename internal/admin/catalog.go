package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func (a *Admin) limitedCatalog() catalog.Caller {
	return catalog.Limited{Caller: a.group(catalog.Group)}
}

var errNeverSharded = fmt.Errorf("%w: the cluster has never had one", catalog.ErrNoSet)

// currentCatalog reads the catalog, or returns errNeverSharded.
func (a *Admin) currentCatalog(ctx context.Context) (state *catalog.State, err error) {
	if stage, err := a.CatalogStage(ctx); err != nil {
		return nil, err
	} else if !stage.Catalog {
		return nil, errNeverSharded
	}
	err = a.watchCatalog(ctx, func(s *catalog.State) (string, error) {
		state = s
		return "", nil
	})
	return state, err
}

// registrationWait is how long registeredCatalog waits for servers to report their kinds.
const registrationWait = 10 * time.Second

// registeredCatalog is like currentCatalog, but gives new servers time to report their kinds. Until then they cannot be
// given a shard. Right after a restore, the catalog still lists the servers of the lost cluster.
func (a *Admin) registeredCatalog(ctx context.Context) (*catalog.State, error) {
	cluster := a.clusterID(ctx)
	silent := func(s catalog.Server) bool { return !s.Registered && !s.Down }
	for end := time.Now().Add(registrationWait); ; {
		state, err := catalog.Load(ctx, a.limitedCatalog())
		if errors.Is(err, wire.ErrNoGroup) {
			state, err = a.currentCatalog(ctx)
		}
		if err != nil || state.Cluster == cluster && !slices.ContainsFunc(state.Servers, silent) || time.Now().After(end) {
			return state, err
		}
		if !clock.Sleep(ctx, watchPauseMin) {
			return nil, context.Cause(ctx)
		}
	}
}

// clusterID returns the cluster of the first server that answers, or the zero id.
func (a *Admin) clusterID(ctx context.Context) raft.ClusterID {
	servers := a.Servers()
	question := remote.Question{Dialer: servers.Dialer, Group: catalog.Group, Timeout: servers.Timeout()}
	for s := range (&remote.Survey{Question: question, Addresses: servers.Addresses()}).Answers(ctx) {
		if s.Err == nil {
			return s.Cluster
		}
	}
	return raft.ClusterID{}
}

// watchPauseMin and watchPauseMax bound the pause between two reads of the catalog.
const watchPauseMin, watchPauseMax = 50 * time.Millisecond, 2 * time.Second

// watchCatalog reads the catalog until check fails, or reports that nothing is pending. If ctx ends first, the error
// says what was pending.
func (a *Admin) watchCatalog(ctx context.Context, check func(*catalog.State) (pending string, err error)) error {
	for last := "the catalog has not answered; check `oarlock status`"; ; {
		began, pending := time.Now(), last
		state, err := catalog.Load(ctx, a.group(catalog.Group))
		if err == nil {
			pending, err = check(state)
		} else if errors.Is(err, wire.ErrNoGroup) { // Try again: a server that has just started has yet to open the catalog.
			err = nil
		}
		switch {
		case err == nil && pending == "":
			return nil
		case err == nil:
			last = pending
		case ctx.Err() == nil:
			return err
		}
		// Pause longer after a slow read, so that a large catalog does not keep its leader busy.
		if !clock.Sleep(ctx, min(max(watchPauseMin, 4*time.Since(began)), watchPauseMax)) {
			return fmt.Errorf("%w: %s", context.Cause(ctx), last)
		}
	}
}

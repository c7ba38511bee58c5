package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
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
		if !remote.Sleep(ctx, min(max(watchPauseMin, 4*time.Since(began)), watchPauseMax)) {
			return fmt.Errorf("%w: %s", context.Cause(ctx), last)
		}
	}
}

package placement

import (
	"math"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
)

// Forecast returns the catalog's state after all balancing is done, assuming that every move completes and the servers do not
// change. The controller makes fewer moves at a time, so it may move different shards to reach the same counts per server.
func Forecast(state *catalog.State) *catalog.State {
	for {
		next, _ := state.After(catalog.Command{Place: plan(state, planOptions{movesMax: math.MaxInt})}) // Ignore the error: a Place command never fails.
		if next = afterMoves(next); next == state {
			return state
		}
		state = next
	}
}

// afterMoves returns the state after every group that can move has its wanted members, and every reachable leaver has
// erased its replica.
func afterMoves(state *catalog.State) *catalog.State {
	var moved, erased catalog.Command
	for _, r := range state.Groups {
		wanted, complete := wantedMembers(state, r)
		if !complete || state.IsLost(r) || r.Phase != catalog.Creating && !state.IsMoving(r) {
			continue
		}
		report := catalog.Report{Group: r.ID, Leader: r.Wanted[0], At: r.At}
		report.At.Index++
		for _, m := range wanted.Voters {
			report.Members = append(report.Members, catalog.StoreOf(m))
		}
		moved.Reports = append(moved.Reports, report)
	}
	state, _ = state.After(moved)
	for _, r := range state.Groups {
		for _, store := range ReachableLeavers(state, r) {
			erased.Releases = append(erased.Releases, catalog.Release{Group: r.ID, Revision: r.Revision, Store: store})
		}
	}
	// Repeat until all are done. A command accepts only one release for each group, because it changes the revision.
	for len(erased.Releases) > 0 {
		state, _ = state.After(erased)
		erased.Releases = slices.DeleteFunc(erased.Releases, func(release catalog.Release) bool {
			r := state.Record(release.Group)
			return r == nil || !r.IsLeaver(release.Store)
		})
		for i := range erased.Releases {
			erased.Releases[i].Revision = state.Record(erased.Releases[i].Group).Revision
		}
	}
	return state
}

// ReachableLeavers returns the stores that must erase their replica of a group, and can do so now.
func ReachableLeavers(state *catalog.State, r *catalog.Record) (stores []catalog.Store) {
	for _, s := range r.Holders {
		if r.Phase != catalog.Retired && r.IsLeaver(s) && state.Knows(s) && !state.Server(s.Server).Down {
			stores = append(stores, s)
		}
	}
	return stores
}

package placement

import (
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
)

// The catalog forgets what a removed server holds. If the server is added back, it must find its obsolete replicas itself.

// touchStored queues the shards of Config.Stored, once this server is a member.
func (r *Reconciler) touchStored(state *catalog.State) {
	if !r.storedTouched && !r.removed && state.Knows(r.config.Self) {
		r.storedTouched = true
		for _, id := range slices.Sorted(maps.Keys(r.config.Stored)) {
			r.Touch(id)
		}
	}
}

// dropLeftover starts to erase a stored replica that the catalog does not list, if its set was deleted or its shard works
// without it. It reports whether it did. Any other replica may be the only copy of some writes.
func (r *Reconciler) dropLeftover(state *catalog.State, record *catalog.Record, t *task) bool {
	info, stored := r.config.Stored[t.id]
	isMissing := func(m catalog.Store) bool { return !state.Knows(m) || state.Server(m.Server).Down }
	switch {
	case !stored || !state.Knows(r.config.Self):
	case t.eraseRefused || record != nil && slices.Contains(record.Holders, r.config.Self):
		delete(r.config.Stored, t.id)
	case state.HasDeletedSet(t.id, info.Set):
		r.start(t, Step{Action: Destroy, Info: info})
	case record != nil && record.Phase == catalog.Active && !state.IsLost(record) && !slices.ContainsFunc(record.Members, isMissing):
		r.start(t, Step{Action: Erase, Info: info, At: record.At, revision: record.Revision})
	}
	return t.state == taskBusy
}

package placement

import (
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// The catalog forgets what a removed server holds. If the server is added back, it must find its obsolete replicas itself.

// touchStored queues the shards of Config.Stored that the catalog does not list for this member. It does so after every change
// of the catalog: an earlier copy may have been outdated, or a shard's other members may have been down.
func (r *Reconciler) touchStored(state *catalog.State) {
	if r.removed || !state.Knows(r.config.Self) {
		return
	}
	var unlisted []raft.GroupID
	for id := range r.config.Stored {
		if !r.holds(state.Record(id)) {
			unlisted = append(unlisted, id)
		}
	}
	slices.Sort(unlisted)
	for _, id := range unlisted {
		r.Touch(id)
	}
}

func (r *Reconciler) holds(record *catalog.Record) bool {
	return record != nil && slices.Contains(record.Holders, r.config.Self)
}

// dropLeftover starts to erase a stored replica that the catalog does not list, if its set was deleted or its shard works
// without it. It reports whether it did. Any other replica may be the only copy of some writes.
func (r *Reconciler) dropLeftover(state *catalog.State, record *catalog.Record, t *task) bool {
	info, stored := r.config.Stored[t.id]
	isMissing := func(m catalog.Store) bool { return !state.Knows(m) || state.Server(m.Server).Down }
	switch {
	case !stored || !state.Knows(r.config.Self) || r.holds(record):
	case t.eraseRefused:
		delete(r.config.Stored, t.id)
	case state.HasDeletedSet(t.id, info.Set):
		r.start(t, Step{Action: Destroy, Info: info})
	case record != nil && record.Phase == catalog.Active && !state.IsLost(record) && !slices.ContainsFunc(record.Members, isMissing):
		r.start(t, Step{Action: Erase, Info: info, At: record.At, revision: record.Revision})
	}
	return t.state == taskBusy
}

package series

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// These patterns match the notes about a field that is written before it is active.
const (
	writtenNote   = `commands have written to state\S*\.%s, which is not active`
	discardedNote = `commands wrote to state\S*\.%s before it was active were discarded`
)

// checkInactiveFields checks the servers whose release adds a field that is not active yet. If no command writes to it,
// a read copies nothing and no note names it. Otherwise a note does. It returns the field of each server with a note.
func (o *rollout) checkInactiveFields(next int) map[raft.ServerID]string {
	p, active := o.series[next], o.plain.active
	i := slices.IndexFunc(p.fields, func(f field) bool { return active.field(f.stored) == nil })
	if i < 0 {
		return nil
	}
	added, reads, written := p.fields[i], o.releases[next].Reads, map[raft.ServerID]string{}
	require.NoError(o.t, o.cluster.Settle(o.ctx))
	o.call()
	time.Sleep(2 * pause)
	for _, id := range o.cluster.IDs() {
		if o.runs[id] != next {
			continue
		}
		before := reads.copies.Load()
		_, err := o.read(id)
		require.NoError(o.t, err)
		copied, noted := reads.copies.Load() > before, o.hasNote(id, writtenNote, added.stored)
		o.t.Logf("server %d has the inactive field %s: copied %v, noted %v", id, added.stored, copied, noted)
		if !p.versions[len(active.versions)-1].writes(added.stored) {
			require.False(o.t, noted || o.hasNote(id, discardedNote, added.stored), "violation: a false note on server %d", id)
			// A row that a command creates has a nil map, and a read that hides the field must show an empty one.
			hidesNilMap := added.inRow && added.kind == "Map" && p.container == "map[int]" && !p.showsInactive
			require.True(o.t, !copied || hidesNilMap, "violation: a read on server %d copies the state", id)
		} else if copied { // Without a copy, the written value is the initial one, or compare fails.
			require.True(o.t, noted, "violation: server %d does not report the write to %s", id, added.stored)
			written[id] = added.stored
		} else if o.hasNote(id, discardedNote, added.stored) { // A field of the outermost struct is reset after each command.
			written[id] = added.stored
		}
	}
	o.compare()
	return written
}

// checkDiscarded checks the notes after the activation of fields that commands have written to.
func (o *rollout) checkDiscarded(written map[raft.ServerID]string) {
	for id, name := range written {
		require.True(o.t, o.hasNote(id, discardedNote, name), "violation: server %d discards %s in silence", id, name)
		require.False(o.t, o.hasNote(id, writtenNote, name), "violation: server %d reports %s as inactive", id, name)
	}
}

func (o *rollout) hasNote(id raft.ServerID, pattern, field string) bool {
	return slices.ContainsFunc(o.cluster.Server(id).Status().Notes, regexp.MustCompile(fmt.Sprintf(pattern, field)).MatchString)
}

// writes reports whether a command of the version sets a field.
func (v *version) writes(stored string) bool {
	for _, body := range v.bodies {
		if slices.ContainsFunc(body, func(s step) bool { return s.target == stored }) {
			return true
		}
	}
	return false
}

package catalog

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
)

// StateHash implements statemachine.Hasher. Without it, a replica that has just started from a snapshot could not be
// compared with the others until the next command. It covers the placement, and does not depend on the encoding.
func (m *Machine) StateHash() uint64 {
	s, hash := m.State(), xxhash.New()
	var b []byte
	add := func(numbers ...uint64) {
		for _, n := range numbers {
			b = binary.AppendUvarint(b, n)
		}
	}
	add(s.Revision, uint64(s.LastID), uint64(s.ServersIndex), s.ServersRevision, uint64(len(s.Servers)), uint64(len(s.Sets)))
	_, _ = hash.Write(b) // Writing to a hash never fails.
	for _, r := range s.Groups {
		b = append(b[:0], r.Set...)
		add(uint64(r.ID), uint64(r.Shard), uint64(r.Phase), r.Revision, uint64(r.Leader), uint64(r.MembersIndex), uint64(len(r.Wanted)))
		for _, id := range r.Wanted {
			add(uint64(id))
		}
		for _, stores := range [][]Store{r.Members, r.Holders} {
			add(uint64(len(stores)))
			for _, store := range stores {
				add(uint64(store.Server))
				b = append(b, store.ID[:]...)
			}
		}
		_, _ = hash.Write(b)
	}
	return hash.Sum64()
}

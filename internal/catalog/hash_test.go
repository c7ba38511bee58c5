package catalog

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

func TestRestoredCatalogsHaveTheSameHashOnlyIfThePlacementIsTheSame(t *testing.T) {
	hashOf := func(r Record) uint64 {
		m := NewMachine(func() {})
		require.NoError(t, m.Restore(bytes.NewReader(Encode(&State{Groups: []*Record{&r}}))))
		return statemachine.Hasher(m).StateHash()
	}
	require.Equal(t, hashOf(Record{}), hashOf(Record{Wanted: []raft.ServerID{}, Holders: []Store{}}))
	seen, one := map[uint64]bool{}, []Store{{Server: 1}}
	for _, r := range []Record{{}, {Phase: Active}, {Leader: 1}, {Wanted: []raft.ServerID{1}}, {Members: one}, {Holders: one}} {
		require.False(t, seen[hashOf(r)], "%+v", r)
		seen[hashOf(r)] = true
	}
}

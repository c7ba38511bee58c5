package node

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// These bits describe a listed server that has no cluster.
const (
	hasPlacedFile = 1 << iota
	hasNoBootstrap
	hasBackupOption
	hasUnusedStore
	isSpare
	situationCount
)

func listedSpecs(dir string, situations []int) (specs []*Spec) {
	var members []Member
	for i, situation := range situations {
		id := raft.ServerID(len(situations) - i) // The order of the list must not matter.
		members = append(members, Member{ID: id, Address: fmt.Sprint("s", id), Spare: situation&isSpare != 0, Dir: datadir.Dir(dir)})
	}
	for i, situation := range situations {
		s := &Spec{Self: members[i], Members: members, List: &List{NoBootstrap: situation&hasNoBootstrap != 0}}
		s.waiting = situation&hasUnusedStore == 0
		if situation&hasBackupOption != 0 {
			s.List.Backup = func(context.Context, func(io.Reader) error) error { return nil }
		} else if situation&hasPlacedFile != 0 && s.waiting {
			s.List.placed = new(placedBackup)
		}
		specs = append(specs, s)
	}
	return specs
}

// mayBegin reports whether a server passes the checks that precede the creation of a cluster.
func mayBegin(t *testing.T, s *Spec, all []*Spec, silent raft.ServerID) bool {
	var answers listAnswers
	for _, other := range all {
		if other != s && other.Self.ID != silent {
			list, err := other.announcedList()
			require.NoError(t, err)
			answer := remote.Answer{Address: other.Self.Address, List: list}
			answer.Status.Server = other.Self.ID
			answers = append(answers, answer)
		}
	}
	return s.waiting && s.awaitPlacedBackup(answers) == nil && s.requireAllEmpty(answers) == nil
}

// Otherwise there would be two clusters, or an empty one in place of the backup.
func TestWithAPlacedBackupOnlyTheFirstVoterBeginsACluster(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	for n := range situationCount * situationCount {
		situations := []int{0, n % situationCount, n / situationCount}
		specs := listedSpecs(dir, situations)
		if !slices.ContainsFunc(specs, func(s *Spec) bool { return s.List.placed != nil }) {
			continue
		}
		first := specs[0]
		for _, s := range specs {
			if !s.Self.Spare {
				first = s
			}
		}
		isBlocked := slices.ContainsFunc(specs, func(s *Spec) bool { return !s.waiting || s.List.Backup != nil && !s.List.NoBootstrap })
		for _, s := range specs {
			want := s == first && s.List.placed != nil && !isBlocked
			require.Equal(t, want, mayBegin(t, s, specs, 0), "server %d of %05b", s.Self.ID, situations)
		}
		require.False(t, mayBegin(t, first, specs, first.Self.ID%3+1), "a silent server may have the cluster")
	}
}

package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// imageWithEntries returns a log image with the given hard state and number of entries, all of term 1.
func imageWithEntries(entries int, hard raft.HardState) logImage {
	m := newImage()
	for k := range entries {
		m.terms, m.chains = append(m.terms, 1), append(m.chains, uint64(k+100))
	}
	m.hard = hard
	return m
}

func TestSilentDataLossIsInjectedOnlyIfEveryMajorityKeepsTheData(t *testing.T) {
	voted, follows := raft.HardState{Term: 2, Vote: 1}, raft.HardState{Term: 2}
	for _, c := range []struct {
		name   string
		since  logImage
		others []logImage
		may    bool
	}{
		{"both others have all of it", imageWithEntries(1, voted), []logImage{imageWithEntries(3, voted), imageWithEntries(3, voted)}, true},
		{"one of them lacks an entry", imageWithEntries(1, voted), []logImage{imageWithEntries(3, voted), imageWithEntries(2, voted)}, false},
		{"nothing is forgotten", imageWithEntries(3, voted), []logImage{imageWithEntries(1, voted), imageWithEntries(1, voted)}, true},
		{"a term that is past for all", imageWithEntries(3, raft.HardState{Term: 1}), []logImage{imageWithEntries(3, voted), imageWithEntries(3, voted)}, true},
		{"a term in which another may still vote", imageWithEntries(3, raft.HardState{Term: 1}), []logImage{imageWithEntries(3, voted), imageWithEntries(3, follows)}, false},
		{"two of four others lack an entry", imageWithEntries(1, voted), []logImage{imageWithEntries(3, voted), imageWithEntries(3, voted), imageWithEntries(2, voted), imageWithEntries(2, voted)}, false},
		{"one of four others lacks an entry", imageWithEntries(1, voted), []logImage{imageWithEntries(3, voted), imageWithEntries(3, voted), imageWithEntries(3, voted), imageWithEntries(2, voted)}, true},
	} {
		p := newFastPlan(1)
		p.Servers, p.Groups = len(c.others)+1, 1
		w := newWorld(p)
		for k := range p.Servers {
			w.addHost(raft.ServerID(k + 1))
		}
		o := w.oracle.groups[0]
		o.logs[0].durable = imageWithEntries(3, voted)
		for k, other := range c.others {
			o.logs[k+1].durable = other
		}
		require.Equal(t, c.may, w.hosts[0].canLoseWritesSafely([]logImage{c.since}), c.name)
		w.hosts[1].damage = errBitRot // The entries of a damaged server no longer count.
		require.Equal(t, c.may && c.since.next() == 4, w.hosts[0].canLoseWritesSafely([]logImage{c.since}), "%s, and one is gone", c.name)
	}
}

package profiles

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// profileWorld is servers that exchange profiles over a network that loses, repeats and reorders notices.
type profileWorld struct {
	random   *rand.Rand
	now      time.Duration
	members  []raft.Member
	tables   []*table
	own      []wire.Profile
	runs     []raft.RunID
	old      int // the index of a server whose release drops marks, or -1
	inFlight []profileMessage
}

type profileMessage struct {
	from   storeKey
	run    raft.RunID
	to     int
	notice Notice
}

func (w *profileWorld) restart(i int, stored []entry) {
	w.tables[i], w.runs[i] = new(table), raft.RunID(w.random.Uint64())
	w.tables[i].start(storeKey{w.members[i].ID, w.members[i].Store}, w.own[i], stored)
	for _, t := range w.tables {
		if t != nil {
			t.setMembers(slices.Clone(w.members))
		}
	}
}

func (w *profileWorld) send(from, to int, notices []Notice) {
	for _, n := range notices {
		w.inFlight = append(w.inFlight, profileMessage{w.tables[from].self, w.runs[from], to, n})
	}
}

// heartbeat lets a Raft message of one server arrive at another.
func (w *profileWorld) heartbeat(from, to int) {
	if t := w.tables[to]; from != to && t.used.Load() {
		w.send(to, from, t.offers(w.now, w.tables[from].self, w.runs[from]))
	}
}

func (w *profileWorld) deliver(m profileMessage) {
	if m.to == w.old {
		m.notice.Entry.Profile.Mark, m.notice.Entry.Unmarked = "", false
	}
	replies, _ := w.tables[m.to].receive(m.from, m.run, m.notice)
	w.send(m.to, int(m.from.id-1), replies)
}

func (w *profileWorld) step() {
	w.now += time.Duration(w.random.IntN(50)) * time.Millisecond
	i, j := w.random.IntN(len(w.members)), w.random.IntN(len(w.members))
	switch n := w.random.IntN(30); {
	case n < 4:
		w.own[i] = (wire.Profile{})
		if w.random.IntN(4) > 0 {
			w.own[i] = wire.Profile{Name: fmt.Sprint(w.random.IntN(3)), Tags: map[string]string{"api": fmt.Sprint(w.random.IntN(3))}}
		}
		if i != w.old {
			w.own[i].Mark = []wire.Mark{"", "", "", wire.MarkSpare, wire.MarkWitness}[w.random.IntN(5)]
		}
		stored := w.tables[i].all()
		if n == 0 {
			w.members[i].Store[0]++
		}
		if n <= 1 { // The store was replaced, or its record was lost.
			stored = nil
		}
		w.restart(i, stored)
	case n < 15 || len(w.inFlight) == 0:
		w.heartbeat(i, j)
	default:
		k := w.random.IntN(len(w.inFlight))
		m := w.inFlight[k]
		if n > 17 {
			w.inFlight = slices.Delete(w.inFlight, k, k+1)
		}
		if n < 27 {
			w.deliver(m)
		}
	}
}

// calmRound lets one leader exchange messages with all others, and returns the number of notices.
func (w *profileWorld) calmRound(leader int) (notices int) {
	w.now += retryMax
	for i := range w.members {
		w.heartbeat(leader, i)
		w.heartbeat(i, leader)
	}
	for ; len(w.inFlight) > 0; notices++ {
		m := w.inFlight[0]
		w.inFlight = w.inFlight[1:]
		w.deliver(m)
	}
	return notices
}

// disturbedWorld returns servers after random faults and restarts.
func disturbedWorld(seed uint64, old int) *profileWorld {
	w := &profileWorld{random: rand.New(rand.NewPCG(seed, 0)), old: old}
	n := 2 + w.random.IntN(4)
	w.tables, w.own, w.runs = make([]*table, n), make([]wire.Profile, n), make([]raft.RunID, n)
	for i := range n {
		w.members = append(w.members, raft.Member{ID: raft.ServerID(i + 1), Store: raft.StoreID{1, byte(i)}})
	}
	for i := range n {
		w.restart(i, nil)
	}
	for range w.random.IntN(200) {
		w.step()
	}
	return w
}

func TestMarksSurviveAnEarlierReleaseWhoseOwnMarkStaysUnknown(t *testing.T) {
	first := testcluster.Seed(t)
	for seed := first; seed < first+300; seed++ {
		w := disturbedWorld(seed, 0)
		for _, leader := range []int{0, 1, 0} {
			for range 10 {
				w.calmRound(leader)
			}
		}
		witnessed := slices.ContainsFunc(w.own, func(p wire.Profile) bool { return p.Mark == wire.MarkWitness })
		for _, table := range w.tables[1:] {
			for i, m := range w.members {
				mark, known := table.mark(storeKey{m.ID, m.Store})
				require.Equal(t, w.own[i].Mark, mark, "seed %d", seed)
				if witnessed || i == w.old {
					require.Equal(t, i != w.old, known, "seed %d", seed)
				}
			}
		}
	}
}

func TestServerWithoutAProfileAnnouncesNothingUnlessThereIsAWitness(t *testing.T) {
	var table table
	self, other := storeKey{id: 1}, storeKey{id: 2}
	table.start(self, wire.Profile{}, nil)
	table.receive(other, 1, Notice{Entry: entry{Server: 2, Revision: 1, Profile: wire.Profile{Mark: wire.MarkSpare}}})
	require.NotContains(t, table.entries, self)
	table.receive(other, 1, Notice{Entry: entry{Server: 2, Revision: 2, Profile: wire.Profile{Mark: wire.MarkWitness}}})
	require.Equal(t, []Notice{{Entry: entry{Server: 1, Revision: 1, Unmarked: true}}}, table.offers(0, other, 1))
}

func TestProfilesConvergeAndThenCauseNoTraffic(t *testing.T) {
	first := testcluster.Seed(t)
	for seed := first; seed < first+300; seed++ {
		w := disturbedWorld(seed, -1)
		leader, want := w.random.IntN(len(w.members)), map[raft.ServerID]wire.Profile{}
		for range 10 {
			w.calmRound(leader)
		}
		require.Zero(t, w.calmRound(leader), "seed %d", seed)
		for i, p := range w.own {
			if !p.IsZero() {
				want[w.members[i].ID] = p
			}
		}
		for _, table := range w.tables {
			got := map[raft.ServerID]wire.Profile{}
			table.collect(raft.Membership{Voters: w.members}, got)
			require.Equal(t, want, got, "seed %d", seed)
		}
	}
}

func TestServerThatConfirmsNothingGetsFewOffers(t *testing.T) {
	var table table
	table.start(storeKey{id: 1}, wire.Profile{Name: "one"}, nil)
	offers := 0
	for now := time.Duration(0); now < time.Minute; now += time.Millisecond {
		offers += len(table.offers(now, storeKey{id: 2}, 1))
	}
	require.InDelta(t, 15, offers, 3)

	table.receive(storeKey{id: 2}, 1, Notice{Entry: table.all()[0], Reply: true})
	require.Empty(t, table.offers(time.Hour, storeKey{id: 2}, 1))
	require.Zero(t, testing.AllocsPerRun(10, func() { table.offers(2*time.Hour, storeKey{id: 2}, 1) }))
}

func TestFullProfileTableForgetsFormerMembersAndFitsIntoARecord(t *testing.T) {
	largest := wire.Profile{Tags: map[string]string{}}
	for i := range 32 {
		largest.Tags[fmt.Sprintf("%032d", i)] = ""
	}
	require.NoError(t, largest.Validate())
	var table table
	table.start(storeKey{id: 1}, largest, nil)
	table.setMembers([]raft.Member{{ID: 2}})
	for id := raft.ServerID(2); id < 3*entriesMax; id++ {
		table.receive(storeKey{id: id}, 1, Notice{Entry: entry{Server: id, Revision: 1, Profile: largest}})
		require.LessOrEqual(t, max(len(table.entries), len(table.peers)), entriesMax)
		if id == entriesMax {
			record, err := wire.EncodeClientValue(table.all())
			require.NoError(t, err)
			require.Less(t, len(record), 1<<20)
		}
	}
	require.Contains(t, table.entries, storeKey{id: 1})
	require.Contains(t, table.entries, storeKey{id: 2})
}

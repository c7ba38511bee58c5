package offline

import (
	"flag"
	"fmt"
	"maps"
	"math/bits"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

var (
	stride = flag.Int("recover.stride", 23, "try every nth of the 4,096 combinations of damaged entries")
	runs   = flag.Int("recover.runs", 6, "the number of clusters with random damage")
	advice = regexp.MustCompile(`--use (\d)`)
)

// recoverAsAdvised repeats a refused recovery with the server that the error names.
func (stores testStores) recoverAsAdvised(group raft.GroupID) (o outcome, withUse bool) {
	o = stores.recoverGroup(group, 0)
	if named := advice.FindStringSubmatch(fmt.Sprint(o.refused)); named != nil {
		return stores.recoverGroup(group, raft.ServerID(named[1][0]-'0')), true
	}
	return o, false
}

// The experiment is that of Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).
func TestEveryEntryWithAnIntactCopyComesBack(t *testing.T) {
	slowtest.Mark(t)
	h := history{}.with(1, "undamaged", "entry-a", "entry-b", "entry-c", "entry-d")
	var variants [16]testStores
	for damaged := range variants {
		variants[damaged] = newStores(t, 3, node.LogSegments, 1)
		for _, s := range variants[damaged] {
			for n := range h {
				s.follow(1, h[:n+1], n, nil)
			}
			testStores{s}.stop()
			for i, e := range h[1:] {
				if damaged>>i&1 == 1 {
					s.flip(e.body)
				}
			}
		}
	}
	whole, prefixes := 0, 0
	for n := uint(0); n < 4096; n += uint(*stride) {
		a, b, c := n&15, n>>4&15, n>>8
		o, withUse := testStores{variants[a][0], variants[b][1], variants[c][2]}.recoverAsAdvised(1)
		kept := h[:1+bits.TrailingZeros(a&b&c|16)]
		require.True(t, o.is(kept), "%03x: %+v", n, o)
		certain := len(kept) == len(h) && a>>3+b>>3+c>>3 <= 1
		require.Equal(t, certain, o.Doubt == "", "%03x: %s", n, o.Doubt)
		allOpen := n&0x777 == 0 // A server discards a damaged last save, and its store then counts as lacking data.
		require.Equal(t, len(kept) < len(h) || !certain && !allOpen, withUse, "%03x", n)
		if len(kept) == len(h) {
			whole++
		} else {
			prefixes++
			require.Contains(t, o.Doubt, fmt.Sprintf("ends with entry %d, and acknowledged writes may be missing", len(kept)))
		}
	}
	t.Logf("%d are whole, and %d are prefixes", whole, prefixes)
}

// groupModel replicates one group by the rules of Raft.
type groupModel struct {
	id        raft.GroupID
	leader    *testStore
	term      raft.Term
	committed history
	written   []history
}

func (g *groupModel) end(s *testStore) wire.Position {
	if h := s.has[g.id]; len(h) > 0 {
		return wire.Position{Term: h[len(h)-1].term, Index: raft.Index(len(h))}
	}
	return wire.Position{}
}

func (g *groupModel) step(stores testStores, random *rand.Rand) {
	isMajority := func(has func(*testStore) bool) bool {
		return len(stores)-len(slices.DeleteFunc(slices.Clone(stores), has)) > len(stores)/2
	}
	s := stores[random.IntN(len(stores))]
	if g.leader == nil || random.IntN(4) == 0 && isMajority(func(o *testStore) bool { return !g.end(s).Before(g.end(o)) }) {
		g.leader, g.term = s, g.term+1
	}
	h := g.leader.has[g.id]
	for range 1 + random.IntN(4) {
		// Each command contains a block that would continue the log in a later term.
		forged := h.with(999, "forged").block(g.id, len(h))
		h = h.with(g.term, string(forged.Bytes())+strings.Repeat("x", random.IntN(3000/int(g.id*g.id))))
	}
	g.written = append(g.written, h)
	for _, o := range stores {
		if o.has[g.id].shared(g.committed)+8 < len(g.committed) && random.IntN(2) == 0 {
			o.snapshot(g.id, g.committed, true)
		}
		if o == g.leader || random.IntN(5) < 2 {
			o.follow(g.id, h, len(g.committed), random)
		}
	}
	if isMajority(func(o *testStore) bool { return o.has[g.id].shared(h) == len(h) }) {
		g.committed = h
	}
	state, err := s.log.Load(g.id)
	require.NoError(s.t, err)
	if state.Commit > state.Snapshot.Index && random.IntN(4*int(g.id*g.id)) == 0 {
		s.snapshot(g.id, s.has[g.id][:state.Commit], false)
		require.NoError(s.t, s.log.Compact(g.id, state.Snapshot.Index))
		files, err := s.files.List(g.id)
		require.NoError(s.t, err)
		for _, old := range files[min(2, len(files)):] {
			require.NoError(s.t, s.files.Remove(old))
		}
	}
}

func (s *testStore) damageRandomly(random *rand.Rand) {
	files := s.read()
	maps.DeleteFunc(files, func(_ string, b []byte) bool { return len(b) == 0 })
	paths := slices.Sorted(maps.Keys(files))
	if len(paths) == 0 {
		return
	}
	path := paths[random.IntN(len(paths))]
	content := files[path]
	at := random.IntN(len(content))
	how := random.IntN(8)
	s.t.Logf("damage %d to %s at %d", how, path, at)
	switch other := files[paths[random.IntN(len(paths))]]; how {
	case 0:
		require.NoError(s.t, os.Remove(path))
		return
	case 1:
		content = content[:at]
	case 2:
		clear(content[at&^8191 : min(at|8191+1, len(content))])
	case 3: // Writes were lost or misdirected, so the content of another file shows.
		copy(content[at&^4095:], other[min(at&^4095, len(other)):])
	default:
		content[at] ^= 1 << random.IntN(8)
	}
	require.NoError(s.t, os.WriteFile(path, content, 0o600))
}

func TestRandomDamageGivesOnlyAHistoryThatAServerHad(t *testing.T) {
	slowtest.Mark(t)
	seed, counts := testcluster.Seed(t), map[string]int{}
	for run := range *runs {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, uint64(run)))
			stores := newStores(t, []int{1, 3, 3, 3, 5}[random.IntN(5)], node.LogSegments, 1, 2)
			groups := []*groupModel{{id: 1}, {id: 2}}
			for i := range 2 + random.IntN(160) {
				groups[i%4%3%2].step(stores, random)
			}
			stores.stop()
			damaged := map[*testStore]bool{}
			for range 8 {
				for _, g := range groups {
					counts[g.check(t, stores, len(damaged), random)]++
				}
				for range 2 {
					s := stores[random.IntN(len(stores))]
					s.damageRandomly(random)
					damaged[s] = true
				}
			}
			for _, g := range groups {
				g.checkRescue(t, stores, len(damaged), random)
			}
		})
	}
	t.Log(counts)
}

func TestDeletedWriteAheadLogsCostNoSnapshot(t *testing.T) {
	slowtest.Mark(t)
	seed, counts := testcluster.Seed(t), map[string]int{}
	for run := range *runs / 2 { // A Pebble log syncs, so its runs take longer.
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, uint64(run)))
			stores := newStores(t, []int{1, 3, 3}[random.IntN(3)], node.LogPebble, 1, 2)
			groups := []*groupModel{{id: 1}, {id: 2}}
			for i := range 2 + random.IntN(60) {
				groups[i%2].step(stores, random)
				if random.IntN(40) == 0 {
					stores[random.IntN(len(stores))].restart(node.LogPebble)
				}
			}
			newest := map[raft.GroupID]int{}
			for _, s := range stores {
				for _, g := range groups {
					state, err := s.log.Load(g.id)
					require.NoError(t, err)
					newest[g.id] = max(newest[g.id], int(state.Snapshot.Index))
				}
			}
			stores.stop()
			for damaged, i := range random.Perm(len(stores)) {
				stores[i].deleteWriteAheadLogs()
				for _, g := range groups {
					counts[g.check(t, stores, damaged+1, random)]++
					o, _ := stores.recoverAsAdvised(g.id)
					if named := advice.FindStringSubmatch(o.Doubt); named != nil {
						o = stores.recoverGroup(g.id, raft.ServerID(named[1][0]-'0'))
					}
					require.GreaterOrEqual(t, o.last, newest[g.id], "a snapshot was ignored: %+v", o)
				}
			}
			if newest[1] > 0 && newest[2] > 0 {
				r := stores.open(raft.ServerID(1 + random.IntN(len(stores))))
				require.NoError(t, r.CheckLosses())
				require.Len(t, r.Choices, 2)
				for _, c := range r.Choices {
					require.GreaterOrEqual(t, int(c.Source.Last), newest[c.Group], "a snapshot of a set was ignored: %+v", c)
					require.Contains(t, c.Doubt, "acknowledged writes may be missing")
				}
			}
		})
	}
	t.Log(counts)
}

func TestLogThatHasForgottenItsGroupsCountsAsRefusedOnlyIfItsSnapshotIsNewer(t *testing.T) {
	stores := newStores(t, 3, node.LogPebble, 1, 2, 3)
	h := history{}.with(1, "a", "b", "c", "d")
	for _, group := range []raft.GroupID{1, 2} {
		stores[0].snapshot(group, h[:1+group], true)
		stores[0].follow(group, h, 4, nil)
		stores[1].follow(group, h[:2], 2, nil)
	}
	stores[0].follow(3, h, 4, nil)
	stores.stop()
	stores[0].deleteWriteAheadLogs()

	o, withUse := stores[:2].recoverAsAdvised(1)
	require.True(t, o.is(h[:2]) && !withUse, "%+v", o)
	o, withUse = stores[:2].recoverAsAdvised(2)
	require.True(t, o.is(h[:3]) && withUse, "%+v", o)
	require.Contains(t, o.Doubt, "ends with entry 3, and acknowledged writes may be missing")

	r := stores[:1].open(1)
	require.ErrorContains(t, r.CheckLosses(), "no usable copy of group 3", "a group without a snapshot is not left out silently")
	require.Contains(t, strings.Join(r.Damage(), "\n"), "has lost all entries of group 2")
}

// checkRescue gives the stores the snapshots of their databases, which may lag or belong to another cluster.
func (g *groupModel) checkRescue(t *testing.T, stores testStores, damaged int, random *rand.Rand) {
	for _, s := range stores {
		executed := s.has[g.id].shared(g.committed) - random.IntN(3)
		if executed <= 0 {
			continue
		}
		server := raft.ServerID(slices.Index(stores, s) + 1)
		before := stores.recoverGroup(g.id, server)
		if random.IntN(4) == 0 {
			foreign := history{}.with(g.committed[executed-1].term, slices.Repeat([]string{"foreign"}, executed+random.IntN(5))...)
			s.rescue(g.id, foreign, raft.Membership{Voters: []raft.Member{{ID: server, Store: raft.StoreID{99}}}})
			executed = 0
		} else {
			s.rescue(g.id, g.committed[:executed], s.members)
		}
		o := stores.recoverGroup(g.id, server)
		require.True(t, slices.ContainsFunc(g.written, o.isPrefixOf), "no server had %+v", o)
		if slices.ContainsFunc(o.Copies, func(c *Stopped) bool { return c.Server == server && c.Dir == string(s.dir) }) {
			require.GreaterOrEqual(t, o.last, executed, "the database was not saved: %+v", o)
		}
		kept := func(o outcome) int {
			h := g.written[slices.IndexFunc(g.written, o.isPrefixOf)]
			return h[:o.last].shared(g.committed)
		}
		require.GreaterOrEqual(t, kept(o), kept(before), "the snapshot has cost committed entries: %+v", o)
	}
	g.check(t, stores, damaged, random)
}

// check recovers the group, and returns the kind of result.
func (g *groupModel) check(t *testing.T, stores testStores, damaged int, random *rand.Rand) string {
	named := stores.recoverGroup(g.id, raft.ServerID(1+random.IntN(len(stores))))
	require.True(t, slices.ContainsFunc(g.written, named.isPrefixOf), "no server had %+v", named)
	before := stores[0].read()
	o, withUse := stores.recoverAsAdvised(g.id)
	require.Equal(t, before, stores[0].read(), "a directory was changed")
	require.True(t, slices.ContainsFunc(g.written, o.isPrefixOf), "no server had %+v", o)
	complete := slices.ContainsFunc(g.written, func(h history) bool { return o.isPrefixOf(h) && h[:o.last].shared(g.committed) == len(g.committed) })
	require.True(t, complete || damaged > len(stores)/2, "a majority is intact: %+v", o)
	require.False(t, damaged == 0 && (withUse || o.Doubt != "" || o.refused != nil), "a false alarm: %+v", o)
	for _, s := range o.Copies {
		require.True(t, damaged > 0 || len(s.stored.Runs) <= len(s.stored.Trail), "an intact log needs one run for each term")
	}
	switch {
	case o.refused != nil:
		return "nothing"
	case o.Doubt == "" && !withUse:
		require.True(t, complete, "a silent loss: %+v", o)
		return fmt.Sprint("certain, merged ", len(o.Merged) > 0)
	case o.log.hole != "":
		chosen := func(h history) bool {
			end := o.log.source
			return o.isPrefixOf(h) && len(h) >= int(end.Last) && h[end.Last-1].term == end.LastTerm
		}
		require.True(t, o.isPrefixOf(g.committed) || slices.ContainsFunc(g.written, chosen), "unproven entries before a hole: %+v", o)
		return "hole"
	}
	return fmt.Sprint("doubt, complete ", complete)
}

func TestReplacedEntriesDoNotComeBackThroughAHole(t *testing.T) {
	stores := newStores(t, 1, node.LogSegments, 1)
	common := history{}.with(1, "common")
	stores[0].follow(1, common.with(1, "deposed"), 1, nil)
	stores[0].follow(1, common.with(2, "replacement", "later"), 3, nil)
	stores.stop()
	stores[0].flip("replacement")
	o, withUse := stores.recoverAsAdvised(1)
	require.True(t, withUse && o.is(common), "%+v", o)
}

func TestContradictingCommittedEntriesAreNeverMerged(t *testing.T) {
	stores := newStores(t, 2, node.LogSegments, 1)
	ours := history{}.with(1, "common", "ours-a", "ours-b", "ours-c", "ours-d")
	stores[0].follow(1, ours, 5, nil)
	stores[1].follow(1, ours[:1].with(1, "theirs-a", "theirs-b"), 3, nil)
	stores.stop()
	require.Contains(t, stores.recoverGroup(1, 0).Doubt, "contradict each other at the committed entry 2")
	stores[0].flip("common")
	require.ErrorContains(t, stores.recoverGroup(1, 0).refused, "contradict each other")
	require.True(t, stores.recoverGroup(1, 1).is(ours))
	stores[0].flip("ours-b", "ours-c")
	require.True(t, stores.recoverGroup(1, 1).is(ours[:2]))
}

func TestNewerLogWithADamagedEndIsNamedAndUseTakesItInEveryGroup(t *testing.T) {
	stores := newStores(t, 3, node.LogSegments, 1, 2)
	h := history{}.with(1, "entry-a", "entry-b", "entry-c", "entry-d")
	for i, last := range []int{4, 3, 1} {
		stores[i].follow(2, history{}.with(1, "other"), 1, nil)
		for n := range last {
			stores[i].follow(1, h[:n+1], n, nil)
		}
	}
	stores.stop()
	stores[0].flip("entry-d")
	stores[1].flip("entry-c")
	require.Contains(t, stores.recoverGroup(1, 0).Doubt, "--use 1 takes a newer log, which ends with entry 3")
	r := stores.open(2)
	require.NoError(t, r.CheckLosses())
	require.EqualValues(t, 3, r.Choices[0].Source.Last)
}

func TestOnlyAContradictedDirectoryIsRecoveredBesideItsCluster(t *testing.T) {
	stores := newStores(t, 2, node.LogSegments, 1)
	for _, s := range stores {
		s.follow(1, history{}.with(1, "entry"), 1, nil)
	}
	record, err := wire.EncodeClientValue(contradiction.Record{Store: raft.StoreID{1}, Leader: 2, Index: 1})
	require.NoError(t, err)
	require.NoError(t, stores[0].files.WriteRecord(1, contradiction.RecordName, record))
	stores.stop()
	require.True(t, stores[:1].open(0).IsAbandoned())
	require.False(t, stores[1:].open(0).IsAbandoned())
}

func TestRejectedStateBridgesNoHole(t *testing.T) {
	for _, findings := range []wire.CheckRecord{{}, {Quarantine: 1}, {ReplayFrom: 4}, {Replaced: 3}} {
		stores := newStores(t, 2, node.LogSegments, 1)
		h := history{}.with(1, "entry-a", "entry-b", "entry-c", "entry-d")
		stores[0].follow(1, h, 4, nil)
		stores[1].snapshot(1, h[:2], true)
		findings.Store = raft.StoreID{2}
		record, err := wire.EncodeClientValue(findings)
		require.NoError(t, err)
		require.NoError(t, stores[1].files.WriteRecord(1, wire.CheckRecordName, record))
		stores.stop()
		stores[0].flip("entry-b")
		o, _ := stores.recoverAsAdvised(1)
		require.Equal(t, findings.Quarantine+findings.ReplayFrom+findings.Replaced == 0, o.is(h), "%+v", o)
	}
}

func TestMergeAvoidsASnapshotThatTheLogDoesNotPointTo(t *testing.T) {
	stores := newStores(t, 2, node.LogSegments, 1)
	h := history{}.with(1, "entry-a", "entry-b", "entry-c", "entry-d")
	for i, s := range stores {
		s.follow(1, h, 4, nil)
		w, err := s.files.Create(raft.SnapshotMeta{Group: 1, Index: 3, Term: 1, Chain: h[:3].chain(), Membership: s.members})
		require.NoError(t, err)
		fmt.Fprint(w, "the state of a faulty program")
		_, err = w.Commit()
		require.NoError(t, err)
		testStores{s}.stop()
		s.flip(h[i].body)
	}
	require.True(t, stores.recoverGroup(1, 0).is(h))
}

func TestSingleServerSurvivesTheLossOfAFileWithoutEntries(t *testing.T) {
	for _, name := range []string{"witness", "identity"} {
		for _, lose := range []func(string) error{os.Remove, func(path string) error { return os.Truncate(path, 0) }} {
			stores := newStores(t, 1, node.LogSegments, 1)
			h := history{}.with(1, "a", "b")
			stores[0].follow(1, h, 1, nil)
			stores.stop()
			require.NoError(t, lose(filepath.Join(stores[0].dir.Log(), name)))
			o, withUse := stores.recoverAsAdvised(1)
			require.True(t, o.is(h), "%s: %+v", name, o)
			require.Equal(t, name == "witness", withUse)
		}
	}
}

func TestIntactBlockOfADamagedSaveFillsAHole(t *testing.T) {
	stores := newStores(t, 2, node.LogSegments, 1)
	h := history{}.with(1, "entry-a", "entry-b", "entry-c")
	for i, s := range stores {
		s.save(persistentlog.Update{Group: 1, Blocks: []raft.Block{h[:1].block(1, 0), h[:2].block(1, 1)}})
		s.save(persistentlog.Update{Group: 1, Blocks: []raft.Block{h.block(1, 2)}})
		testStores{s}.stop()
		s.flip(h[i].body)
	}
	require.True(t, stores.recoverGroup(1, 0).is(h))
}

func TestPebbleLogThatDoesNotOpenStillLendsItsSnapshot(t *testing.T) {
	stores := newStores(t, 3, node.LogPebble, 1)
	h := history{}.with(1, "a", "b", "c")
	for _, s := range stores {
		s.snapshot(1, h[:2], true)
		s.follow(1, h, 3, nil)
	}
	stores.stop()
	stores[0].flip("state ")
	stores[1].flip("state ")
	require.NoError(t, os.Truncate(filepath.Join(stores[2].dir.Log(), "witness"), 0))
	o := stores.recoverGroup(1, 0)
	require.True(t, o.is(h), "%+v", o)
	require.Contains(t, o.Merged[0], stores[2].dir)
	require.Contains(t, o.Merged[0], "no readable log confirms")
	o, withUse := stores[2:].recoverAsAdvised(1)
	require.True(t, withUse && o.is(h[:2]), "%+v", o)
}

func TestRescuedSnapshotIsCheckedAgainstTheLog(t *testing.T) {
	h := history{}.with(1, "entry-a", "entry-b", "entry-c", "entry-d")
	for _, c := range []struct {
		database history
		damaged  []string
		want     history
		doubt    string
	}{
		{h[:2], []string{"entry-b"}, h, ""},
		{h, []string{"entry-b"}, h, ""},
		{h[:2], []string{"entry-a", "entry-c"}, h[:2], "entry 3 has no intact copy"},
		{h, []string{"entry-b", "entry-d"}, h, "no readable log confirms"},
		{h[:1].with(1, "other"), []string{"entry-b"}, h[:1], "entry 2 has no intact copy"},
		{h[:3].with(1, "other"), []string{"entry-b"}, h[:1], "entry 2 has no intact copy"},
	} {
		stores := newStores(t, 1, node.LogSegments, 1)
		stores[0].follow(1, h, 3, nil)
		stores.stop()
		stores[0].flip(c.damaged...)
		stores[0].rescue(1, c.database, stores[0].members)
		o, withUse := stores.recoverAsAdvised(1)
		require.True(t, o.is(c.want), "%+v: %+v", c, o)
		require.Contains(t, o.Doubt, c.doubt)
		require.Equal(t, c.doubt != "", withUse, "%+v", c)
	}
}

func TestIntactLogsNeedNoMemoryForEachEntry(t *testing.T) {
	for _, kind := range []string{node.LogSegments, node.LogPebble} {
		stores := newStores(t, 2, kind, 1)
		h := history{}.with(1, slices.Repeat([]string{"entry"}, 20)...).with(2, slices.Repeat([]string{"entry"}, 20)...)
		stores[0].follow(1, h, 30, nil)
		stores[1].follow(1, h[:35], 30, rand.New(rand.NewPCG(1, 1)))
		stores.stop()
		require.True(t, stores.recoverGroup(1, 0).is(h))
		c := stores.open(0).Choices[0]
		require.Len(t, c.log.parts, 2, "one for each term")
		for _, s := range c.Copies {
			require.Len(t, s.stored.Runs, 2)
		}
	}
}

// BenchmarkRecovery must show about the same time per entry for both sizes.
func BenchmarkRecovery(b *testing.B) {
	for _, damaged := range []bool{false, true} {
		for _, count := range []int{3_000, 30_000} {
			b.Run(fmt.Sprintf("damaged=%v/entries=%d", damaged, count), func(b *testing.B) {
				stores := newStores(b, 3, node.LogSegments, 1)
				h := history{}.with(1, slices.Repeat([]string{"entry-0", "entry-1", "entry-2"}, count/3)...).with(1, "end")
				for i, s := range stores {
					s.follow(1, h, count, nil)
					testStores{s}.stop()
					for path, content := range s.read() {
						if damaged { // Each server loses another third of the entries.
							require.NoError(b, os.WriteFile(path, []byte(strings.ReplaceAll(string(content), h[i].body, "damaged")), 0o600))
						}
					}
				}
				for b.Loop() {
					require.True(b, stores.recoverGroup(1, 0).is(h))
				}
				b.ReportMetric(float64(b.Elapsed())/float64(b.N*count), "ns/entry")
			})
		}
	}
}

package tables

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
)

type (
	// cargo has a field of each shape. The later program drops all of them, in each place.
	cargo struct {
		Kept   int
		Number int64
		Ratio  float64
		Flag   bool
		Text   string
		Bytes  []byte
		Digest [2]byte
		At     time.Time
		Set    map[int]struct{}
		List   []int
		Pair   [2]int
	}
	lightCargo struct {
		_    struct{} `oarlock:"dropped=Number"`
		_    struct{} `oarlock:"dropped=Ratio"`
		_    struct{} `oarlock:"dropped=Flag"`
		_    struct{} `oarlock:"dropped=Text"`
		_    struct{} `oarlock:"dropped=Bytes"`
		_    struct{} `oarlock:"dropped=Digest"`
		_    struct{} `oarlock:"dropped=At"`
		_    struct{} `oarlock:"dropped=Set"`
		_    struct{} `oarlock:"dropped=List"`
		_    struct{} `oarlock:"dropped=Pair"`
		Kept int
	}
	ship struct {
		Whole cargo
		Inner cargo
		Many  map[int]cargo
		Rows  oarlock.Table[int, cargo]
		Gone  oarlock.Table[int, cargo]
	}
	lightShip struct {
		_     struct{} `oarlock:"dropped=Whole"`
		_     struct{} `oarlock:"dropped=Gone"`
		Inner lightCargo
		Many  map[int]lightCargo
		Rows  oarlock.Table[int, lightCargo]
	}
)

// randomCargo returns a value of which most fields are zero, and passes the number of elements in each field to count.
func randomCargo(r *rand.Rand, count func(field string, elements int)) (c cargo) {
	fill := func(field string, most int, set func(elements int)) {
		if r.IntN(4) == 0 {
			elements := 1 + r.IntN(most)
			set(elements)
			count(field, elements)
		}
	}
	c.Set = map[int]struct{}{}
	fill("Number", 1, func(int) { c.Number = []int64{-1, 1, 256, -1 << 40}[r.IntN(4)] })
	fill("Ratio", 1, func(int) { c.Ratio = 0.5 })
	fill("Flag", 1, func(int) { c.Flag = true })
	fill("Text", 1, func(int) { c.Text = "\x00" })
	fill("Bytes", 1, func(int) { c.Bytes = make([]byte, 3) })
	fill("Digest", 1, func(int) { c.Digest[1] = 1 })
	fill("At", 1, func(int) { c.At = time.Unix(0, 0) })
	fill("List", 20, func(elements int) { c.List = make([]int, elements) })
	fill("Pair", 2, func(elements int) { copy(c.Pair[:elements], []int{7, 7}) })
	fill("Set", 20, func(elements int) {
		for key := range elements {
			c.Set[key] = struct{}{}
		}
	})
	return c
}

// loadShip fills a state at random, and returns the elements of each field that lightShip drops.
func loadShip(r *rand.Rand, s *ship) map[string]uint64 {
	want := map[string]uint64{}
	inFields := func(path string) cargo {
		return randomCargo(r, func(field string, elements int) { want[path+"."+field] += uint64(elements) })
	}
	s.Whole = randomCargo(r, func(_ string, elements int) { want["state.Whole"] += uint64(elements) })
	s.Inner, s.Many = inFields("state.Inner"), map[int]cargo{}
	for key := range r.IntN(3) {
		s.Many[key] = inFields("state.Many[]")
	}
	for key := range r.IntN(3) {
		s.Rows.Put(key, inFields("state.Rows[]"))
	}
	for key := range r.IntN(3) {
		s.Gone.Put(key, randomCargo(r, func(string, int) {}))
		want["state.Gone"]++
	}
	return want
}

// keepIndexes makes a restore read each row twice.
func (s *lightShip) keepIndexes() {
	s.Rows = oarlock.Indexed(oarlock.NewIndex(func(_ int, c lightCargo) []int { return []int{c.Kept} }))
}

func TestRestoreCountsExactlyTheElementsThatTheProgramDropsAtRandom(t *testing.T) {
	r, rounds := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), 100
	if testing.Short() {
		rounds = 10
	}
	light := newMachine[lightShip](indexedProgram)
	for range rounds {
		full := newMachine[ship]()
		full.start(t, rows.Memory{}, full.Schema())
		var want map[string]uint64
		require.NoError(t, full.write(func(s *ship) { want = loadShip(r, s) }))
		snapshot := full.save(t)
		require.NoError(t, full.load(snapshot, full.Schema()))
		require.Empty(t, full.Inspect().DroppedElements)

		require.NoError(t, light.load(snapshot, full.Schema()))
		require.NoError(t, light.read(func(s *lightShip) { _ = maps.Collect(s.Rows.All()) }))
		require.NoError(t, light.ChangeSchema(light.Schema()))
		require.True(t, maps.Equal(want, light.Inspect().DroppedElements), "want %v\ngot  %v", want, light.Inspect().DroppedElements)

		// The rows still have the bytes of the dropped fields, but this snapshot has lost nothing.
		require.NoError(t, light.load(light.save(t), light.Schema()))
		require.Empty(t, light.Inspect().DroppedElements)
	}
}

type (
	// An heir has a secret at each kind of place. The later program drops it.
	heir struct {
		Name, Secret string
		Partner      *heir
		Children     []heir
		Wards        map[string]heir
		Twins        [2]*heir
	}
	discreetHeir struct {
		Name     string
		_        struct{} `oarlock:"dropped=Secret"`
		Partner  *discreetHeir
		Children []discreetHeir
		Wards    map[string]discreetHeir
		Twins    [2]*discreetHeir
	}
	estate         struct{ Heirs oarlock.Table[int, heir] }
	discreetEstate struct {
		Heirs oarlock.Table[int, discreetHeir]
	}
)

const heirSecret = "0000-1111-2222"

func randomHeir(r *rand.Rand, depth int) heir {
	h := heir{Name: pick(r, "", fmt.Sprint(r.Int())), Secret: pick(r, "", heirSecret)}
	for range r.IntN(depth + 1) {
		switch other := randomHeir(r, depth-1); r.IntN(4) {
		case 0:
			h.Partner = &other
		case 1:
			h.Children = append(h.Children, other)
		case 2:
			h.Wards = map[string]heir{other.Name: other, "none": {}}
		default:
			h.Twins[r.IntN(2)] = &other
		}
	}
	return h
}

func TestSnapshotsLoseARandomlyPlacedFieldExactlyWhenItsDropIsActiveAtLevel4(t *testing.T) {
	e := newEnvironment(t, rand.New(rand.NewPCG(testcluster.Seed(t), 0)))
	for round := range uint64(10) {
		old, m := newMachine[estate](), newMachine[discreetEstate]()
		old.level, m.level = 4-round%2, 4-round%2
		old.start(t, rows.Memory{}, old.Schema())
		require.NoError(t, old.write(func(s *estate) {
			s.Heirs.Put(-1, heir{Secret: heirSecret})
			for key := range 10 {
				s.Heirs.Put(key, randomHeir(e.r, 4))
			}
		}))
		backup := old.save(t)
		hasSecret := func() bool { return bytes.Contains(m.save(t), []byte(heirSecret)) }
		heirs := func() (all map[int]discreetHeir) {
			require.NoError(t, m.read(func(s *discreetEstate) { all = maps.Collect(s.Heirs.All()) }))
			return all
		}
		m.start(t, e.randomStore(), old.Schema())
		for range 2 { // The second time is a rollback.
			require.NoError(t, m.load(backup, old.Schema()))
			require.True(t, hasSecret(), "the drop is not active")
			require.NoError(t, m.ChangeSchema(m.Schema()))
			want, hash := heirs(), m.StateHash()
			for range 2 {
				require.Equal(t, m.level < 4, hasSecret())
				require.NoError(t, m.load(m.save(t), m.Schema()))
				require.True(t, reflect.DeepEqual(want, heirs()))
				require.Equal(t, hash, m.StateHash())
			}
			m.announce(t)
			require.False(t, hasSecret(), "the rise must also remove what was dropped before it")
		}
		require.NoError(t, m.Close())
	}
}

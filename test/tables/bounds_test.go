package tables

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"iter"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

// requireOrder stores every other of some ascending keys, and begins each kind of loop at each key.
func requireOrder[K comparable](t *testing.T, keys ...K) {
	requireAllRanges(t, keys...)
	byOwnKey := oarlock.NewIndex(func(k K, _ int) []K { return []K{k} })
	for parity := range 2 {
		table := oarlock.Indexed(byOwnKey)
		for i := parity; i < len(keys); i += 2 {
			table.Put(keys[i], i)
		}
		stored := func(from, to int) (found []K) {
			for i := from; i < to; i++ {
				if i%2 == parity {
					found = append(found, keys[i])
				}
			}
			return found
		}
		for i, k := range keys {
			requireLoops(t, table.Prefix(k, 0), k, stored(0, i+1), stored(i, len(keys)))
			requireLoops(t, byOwnKey.Of(&table), k, stored(0, i+1), stored(i, len(keys)))
			requireOnly(t, byOwnKey.Of(&table), k, stored(i, i+1))
			if !isString[K]() { // Prefix fails there.
				requireOnly(t, table.Prefix(k, 0), k, stored(i, i+1))
			}
		}
	}
}

func keysOf[K, V any](loop iter.Seq2[K, V]) (keys []K) {
	for k := range loop {
		keys = append(keys, k)
	}
	return keys
}

func requireOnly[K comparable, V any](t *testing.T, all oarlock.Range[K, V], k K, equal []K) {
	require.Equal(t, equal, keysOf(all.Prefix(k, 1).All()))
	require.Equal(t, equal, keysOf(all.Prefix(k, 1).Backward().From(k)))
}

func requireLoops[K comparable, V any](t *testing.T, all oarlock.Range[K, V], k K, upTo, from []K) {
	slices.Reverse(upTo)
	require.Equal(t, from, keysOf(all.From(k)))
	require.Equal(t, upTo, keysOf(all.Backward().From(k)))
}

func TestLoopsBeginAndEndAtTheExtremeKeysOfEveryKind(t *testing.T) {
	requireOrder[int8](t, math.MinInt8, -2, -1, 0, 1, math.MaxInt8)
	requireOrder[int64](t, math.MinInt64, -257, -256, -1, 0, 255, 256, 65535, 65536, math.MaxInt64-1, math.MaxInt64)
	requireOrder[uint64](t, 0, 1, 255, 256, math.MaxInt64, 1<<63, math.MaxUint64-256, math.MaxUint64-1, math.MaxUint64)
	requireOrder(t, "", "\x00", "\x00\x00", "\x00\x01", "\x00\xff", "\x01", "a", "a\x00", "a\x00\xff\x00\x01", "a\x01", "\xff", "\xff\xff")
	requireOrder(t, [2]byte{}, [2]byte{0, 255}, [2]byte{1, 0}, [2]byte{254, 255}, [2]byte{255, 0}, [2]byte{255, 255})
	requireOrder(t, false, true)
	const tiny, tiny32 = math.SmallestNonzeroFloat64, math.SmallestNonzeroFloat32
	requireOrder(t, math.Inf(-1), -math.MaxFloat64, -1, -tiny, 0, tiny, 1, math.MaxFloat64, math.Inf(1))
	requireOrder(t, float32(math.Inf(-1)), -math.MaxFloat32, -tiny32, 0, tiny32, 0.1, math.MaxFloat32, float32(math.Inf(1)))
	requireAllRanges(t, math.NaN(), math.Inf(-1), 0)
	at := func(seconds, nanos int64) time.Time { return time.Unix(seconds, nanos).UTC() }
	requireOrder(t, time.Time{}, at(-1, 0), at(-1, 999_999_999), at(0, 0), at(0, 255), at(0, 256), at(1, 0), at(1<<37, 0))
}

func TestBothZerosAreOneKeyAndSoAreAllNaNs(t *testing.T) {
	var table oarlock.Table[float64, int]
	for i, k := range []float64{0, math.NaN(), math.Copysign(0, -1), math.Float64frombits(1<<64 - 1), math.Float64frombits(0x7ff0000000000001)} {
		table.Put(k, i)
	}
	var got [][2]uint64
	for k, i := range table.All() {
		got = append(got, [2]uint64{math.Float64bits(k), uint64(i)})
	}
	require.Equal(t, [][2]uint64{{math.Float64bits(math.NaN()), 4}, {0, 2}}, got)
}

// Never change the golden file: users have stored this format.
func TestKeysWithBoolsAndFloatsEqualTheGoldenFile(t *testing.T) {
	type rank struct {
		Done  bool
		Share float32
	}
	type state struct {
		Ranks  oarlock.Table[rank, int]
		Scores oarlock.Table[float64, int]
	}
	m := newMachine[state]()
	m.announce(t)
	require.NoError(t, m.write(func(s *state) {
		for i, f := range []float64{math.NaN(), math.Inf(-1), -0.1, math.Copysign(0, -1), math.SmallestNonzeroFloat64, 0.1, math.Inf(1)} {
			s.Ranks.Put(rank{i%2 == 1, float32(f)}, i)
			s.Scores.Put(f, i)
		}
	}))
	golden, err := os.ReadFile("testdata/keys.golden")
	require.NoError(t, err)
	require.Equal(t, string(golden), fmt.Sprintf("%016x the state\n%s", m.StateHash(), hex.Dump(m.save(t))))

	restored := newMachine[state]()
	require.NoError(t, restored.load(m.save(t), m.Schema()))
	require.Equal(t, m.StateHash(), restored.StateHash())
}

// wide has too many fields for the shortest header. Nested, it has too many columns for numbers of one byte.
type wide[T any] struct{ A, B, C, D, E, F, G, H, I, J, K, L, M, N, O, P T }

type wideRow = wide[wide[int]]

func TestRowsWithHundredsOfFieldsEqualPlainMaps(t *testing.T) {
	type state struct{ First, Second, Third oarlock.Table[int, wideRow] }
	tablesOf := func(s *state) []*oarlock.Table[int, wideRow] {
		return []*oarlock.Table[int, wideRow]{&s.First, &s.Second, &s.Third}
	}
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	m, restored, want := newMachine[state](), newMachine[state](), []map[int]wideRow{{}, {}, {}}
	for round := range 12 {
		i, k, hash := round%len(want), r.IntN(2), m.StateHash()
		changed := want[i][k]
		for range pick(r, 1, 20, 2000) {
			reflect.ValueOf(&changed).Elem().FieldByIndex([]int{r.IntN(16), r.IntN(16)}).SetInt(1 + r.Int64())
		}
		want[i][k] = changed
		require.NoError(t, m.write(func(s *state) { tablesOf(s)[i].Put(k, changed) }))
		require.NotEqual(t, hash, m.StateHash())
		require.NoError(t, restored.load(m.save(t), m.Schema()))
		require.Equal(t, m.StateHash(), restored.StateHash())
		require.NoError(t, restored.read(func(s *state) {
			for i, table := range tablesOf(s) {
				require.Equal(t, want[i], maps.Collect(table.All()))
			}
		}))
	}
}

// These limits decide the results of commands, so an old log replays differently if one moves by a byte.
func TestLimitsOfKeysAndFieldsAreExact(t *testing.T) {
	slowtest.Mark(t)
	const keyBytesMax, textBytesMax = 64<<10 - 2, 16<<20 - 5 // without the end of a key, and the header of a string
	type texts struct {
		First, Second string
		List          []string
	}
	long := strings.Repeat("x", textBytesMax+1)
	put := func(k string, row texts) error {
		return newMachine[one[string, texts]]().write(func(s *one[string, texts]) { s.Rows.Put(k, row) })
	}
	require.NoError(t, put(long[:keyBytesMax], texts{First: long[1:], Second: long[1:]}))
	require.ErrorContains(t, put(long[:keyBytesMax+1], texts{}), "cannot store a key")
	require.ErrorContains(t, put("", texts{Second: long}), "cannot store a field")
	require.ErrorContains(t, put("", texts{List: []string{long[:9<<20], long[:8<<20]}}), "cannot store a field")
}

// fickle has a decoding method that fails while isFickleUnreadable is true.
type fickle int

var isFickleUnreadable bool

func (fickle) MarshalText() ([]byte, error) { return []byte("fickle"), nil }

func (f *fickle) UnmarshalText([]byte) error {
	*f = 1
	if isFickleUnreadable {
		return errInjected
	}
	return nil
}

func TestUnreadableRowStopsTheReplicaEvenIfTheCommandRecovers(t *testing.T) {
	type state = one[int, fickle]
	byRow := oarlock.NewIndex(func(_ int, f fickle) []int { return []int{int(f)} })
	defer func() { isFickleUnreadable = false }()
	for _, use := range []func(*state){
		func(s *state) { s.Rows.Get(1) },
		func(s *state) { s.Rows.Delete(1) },
		func(s *state) { _ = maps.Collect(s.Rows.All()) },
		func(s *state) { _ = slices.Collect(byRow.Find(&s.Rows, 1)) },
	} {
		m := newMachine[state]()
		isFickleUnreadable = false
		require.NoError(t, m.write(func(s *state) { s.Rows.Put(1, 1) }))
		snapshot := m.save(t)
		isFickleUnreadable = true
		require.ErrorIs(t, m.Restore(bytes.NewReader(snapshot)), errInjected)
		stop := panicOf(func() { _ = m.write(func(s *state) { panicOf(func() { use(s) }) }) })
		require.IsType(t, new(statemachine.Broken), stop)
	}
}

func TestIndexThatAnActivationCannotBuildStopsTheReplica(t *testing.T) {
	m, store := newMachine[fullState](indexedProgram), &strictStore{t: t}
	m.start(t, store, m.Schema())
	require.NoError(t, m.write(func(s *fullState) { s.Main.Put(key{}, row{Ratio: 1}) }))
	store.callsLeft = 1
	err := m.ChangeSchema(newMachine[narrowState]().Schema())
	stop, _ := panicOf(func() { _ = m.read(func(*fullState) {}) }).(error)
	require.ErrorIs(t, cmp.Or(err, stop), errInjected)
}

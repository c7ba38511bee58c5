package tables

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// boxed keeps all its data where the state hash does not look.
type boxed[T any] struct{ data *T }

func (b boxed[T]) MarshalBinary() ([]byte, error)     { return json.Marshal(b.data) }
func (b *boxed[T]) UnmarshalBinary(data []byte) error { return json.Unmarshal(data, &b.data) }

type profile struct {
	promoted
	Left, Right int
	Limit       *int
	Flag        *struct{}
	Amount      *big.Int
	Price       *boxed[big.Rat]
	Seen        time.Time
	Host        netip.Addr
	Extra       any
	Tags        map[string]int `json:",omitempty"`
	Data        []byte         `json:",omitempty"`
	Parts       []*profile     `json:",omitempty"`
}

type promoted struct{ Name string }

// changeProfile changes one detail, or sometimes none.
func changeProfile(r *rand.Rand, p *profile) {
	n := r.IntN(3)
	pick(r,
		func() { p.Name = strings.Repeat("x", n) },
		func() { p.Left = n },
		func() { p.Left, p.Right = p.Right, p.Left },
		func() { p.Limit = pick(r, nil, &n) },
		func() { p.Flag = pick(r, nil, new(struct{})) },
		func() { p.Amount = pick(r, nil, new(big.Int).Lsh(big.NewInt(int64(n)), 70)) },
		func() { p.Price = pick(r, nil, &boxed[big.Rat]{big.NewRat(int64(n), 3)}) },
		func() { p.Seen = time.Unix(0, int64(n)).UTC() },
		func() { p.Host = netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}) },
		func() {
			p.Extra = pick[any](r, nil, 0.0, false, "", []any{}, map[string]any{}, []any{nil}, []any{float64(n)})
		},
		func() { p.Tags = pick(r, nil, map[string]int{}, map[string]int{"a": n}, map[string]int{"b": n}) },
		func() { p.Data = pick(r, nil, make([]byte, n)) },
		func() { p.Parts = append(p.Parts[:min(n, len(p.Parts))], pick(r, nil, new(profile))) },
		func() {
			if len(p.Parts) > 0 && p.Parts[0] != nil {
				changeProfile(r, p.Parts[0])
			}
		},
	)()
}

func jsonOf(t *testing.T, v any) string {
	text, err := json.Marshal(v)
	require.NoError(t, err)
	return string(text)
}

// MarshalJSON lets a boxed lie inside another.
func (b boxed[T]) MarshalJSON() ([]byte, error)     { return b.MarshalBinary() }
func (b *boxed[T]) UnmarshalJSON(data []byte) error { return b.UnmarshalBinary(data) }

// slots has a value at each kind of place.
type slots[T any] struct {
	First, Second T
	List          []T
	ByName        map[string]T
}

const slotCount = 6

func slotsOf[T any](v []T) slots[T] {
	return slots[T]{v[0], v[1], []T{v[2], v[3]}, map[string]T{"a": v[4], "b": v[5]}}
}

type hiddenState[T any] struct {
	Rows  oarlock.Table[int, slots[T]]
	Whole oarlock.Table[int, T]
	Plain slots[T]
}

// store puts the values of a place into the state. Each place takes slotCount values.
func (s *hiddenState[T]) store(place int, values []T) {
	switch place {
	case 0:
		s.Plain = slotsOf(values)
	case 1:
		for i, v := range values {
			s.Whole.Put(i, v)
		}
	default:
		s.Rows.Put(place, slotsOf(values))
	}
}

func hiddenOf[V any](m *machine[V]) wire.HiddenHashes {
	m.StateHash()
	return m.modelMachine.(apply.HiddenHasher).HiddenHashes()
}

func TestSecondHashDiffersExactlyIfHiddenDataDiffers(t *testing.T) {
	type box = boxed[profile]
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for place := range 3 {
		m, values, outcomes := newMachine[hiddenState[box]](), make([]box, slotCount), map[bool]int{}
		for i := range values {
			values[i].data = new(profile)
		}
		store := func(s *hiddenState[box]) { s.store(place, values) }
		require.NoError(t, m.write(store))
		for range 200 {
			before, hash, hidden := jsonOf(t, values), m.StateHash(), hiddenOf(m)
			if a, b := r.IntN(slotCount), r.IntN(slotCount); r.IntN(5) == 0 {
				values[a], values[b] = values[b], values[a]
			} else {
				changeProfile(r, values[a].data)
			}
			require.NoError(t, m.write(store))
			after := jsonOf(t, values)
			require.Equal(t, hash, m.StateHash(), "0.9.0 does not hash this data")
			require.Equal(t, before != after, hidden.DifferingType(hiddenOf(m)) != "", "the second hash errs for\n%s\n%s", before, after)
			outcomes[before != after]++
		}
		require.Len(t, outcomes, 2)
	}
}

func TestSecondHashOfATableDependsOnlyOnItsRows(t *testing.T) {
	type (
		pairRow[T any] struct {
			Kept, Dropped T
		}
		box   = boxed[int]
		state = one[int, pairRow[box]]
	)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	m := newMachine[state](atomicProgram)
	m.start(t, rows.Memory{}, m.Schema())
	whole := m.Schema()
	narrow := slices.DeleteFunc(slices.Clone(whole), func(item string) bool { return strings.Contains(item, "Dropped") })
	active := whole
	for range 100 {
		refusal := pick(r, nil, errInjected)
		err := m.refuse(refusal, func(s *state) {
			for range r.IntN(4) {
				k, v := r.IntN(4), pick(r, box{}, box{new(r.IntN(3))})
				put := func() { s.Rows.Put(k, pairRow[box]{v, box{&k}}) }
				pick(r, put, put, put, put, func() { s.Rows.Delete(k) }, s.Rows.Clear)()
			}
		})
		require.Equal(t, refusal != nil, err != nil)
		if r.IntN(5) == 0 {
			active = pick(r, whole, narrow)
			require.NoError(t, m.ChangeSchema(active))
		}
		restored, rewritten := newMachine[state](atomicProgram), newMachine[state](atomicProgram)
		require.NoError(t, restored.load(m.save(t), active))
		require.Equal(t, hiddenOf(restored), hiddenOf(m), "the sums differ from the rows")
		var content map[int]pairRow[box]
		require.NoError(t, m.read(func(s *state) { content = maps.Collect(s.Rows.All()) }))
		require.NoError(t, rewritten.write(func(s *state) { // It stores the blank values that m omits.
			for k, v := range content {
				s.Rows.Put(k, v)
			}
		}))
		require.Equal(t, hiddenOf(rewritten), hiddenOf(m), "the sums depend on the history")
	}
}

// Released programs may have the following types, with which the replicas agree.
type (
	// stamped gets data from its server, and the order of a map.
	stamped     struct{ data *stampedData }
	stampedData struct {
		Names []string
		Nonce int
	}
	// unsorted has an encoding that varies, and a graph with a cycle. It also has all the local data that is then allowed.
	unsorted struct {
		data   *unsortedData
		server *serverData
		logger any
	}
	unsortedData struct {
		Counts map[string]int
		Self   *unsortedData
		Server *serverData
		Graph  map[int]*unsortedData
		nonce  int
	}
	serverData struct{ Calls map[int]int }
)

func (s stamped) MarshalBinary() ([]byte, error) {
	set := map[string]bool{}
	if s.data != nil {
		for _, name := range s.data.Names {
			set[name] = true
		}
	}
	return json.Marshal(set)
}

func (s *stamped) UnmarshalBinary(data []byte) error {
	var set map[string]bool
	err := json.Unmarshal(data, &set)
	s.data = &stampedData{slices.Collect(maps.Keys(set)), rand.Int()}
	return err
}

// currentServer stands for a global variable that differs between servers.
var currentServer *serverData

func (u unsorted) MarshalBinary() ([]byte, error) {
	var out bytes.Buffer
	counts := map[string]int{}
	if u.data != nil {
		counts = u.data.Counts
	}
	err := gob.NewEncoder(&out).Encode(counts)
	return out.Bytes(), err
}

func (u *unsorted) UnmarshalBinary(data []byte) error {
	*u = unsorted{&unsortedData{Server: currentServer, nonce: rand.Int()}, currentServer, currentServer}
	u.data.Self = u.data
	err := gob.NewDecoder(bytes.NewReader(data)).Decode(&u.data.Counts)
	u.data.Graph = map[int]*unsortedData{}
	for i := range u.data.Counts["nodes"] { // Each node leads to all others.
		u.data.Graph[i] = &unsortedData{Graph: maps.Clone(u.data.Graph)}
		for _, other := range u.data.Graph[i].Graph {
			other.Graph[i] = u.data.Graph[i]
		}
	}
	return err
}

// requireAgreement stores the same values on several servers.
func requireAgreement[T any](t *testing.T, value T) {
	defer func() { currentServer = nil }()
	var first wire.HiddenHashes
	for server := range 3 {
		if server > 0 {
			currentServer = &serverData{map[int]int{server: server}}
		}
		m := newMachine[hiddenState[T]]()
		require.NoError(t, m.write(func(s *hiddenState[T]) {
			for place := range 4 {
				s.store(place%3, slices.Repeat([]T{value}, slotCount))
			}
		}))
		if server == 0 {
			first = hiddenOf(m)
		}
		require.Len(t, first, 1)
		require.Empty(t, first.DifferingType(hiddenOf(m)), "correct replicas differ")
	}
}

func TestLocalDataAndVaryingEncodingsAreNoDifference(t *testing.T) {
	requireAgreement(t, stamped{&stampedData{Names: []string{"a", "b", "c"}}})
	for _, nodes := range []int{2, 14} {
		requireAgreement(t, unsorted{data: &unsortedData{Counts: map[string]int{"a": 1, "b": 2, "c": 3, "nodes": nodes}}})
	}
}

// embedding inherits no methods, but the state hash skips its embedded pointer.
type embedding struct{ *promoted }

func (e embedding) MarshalText() ([]byte, error) { return json.Marshal(e.promoted) }

func (e *embedding) UnmarshalText(text []byte) error { return json.Unmarshal(text, &e.promoted) }

func TestSecondHashSeesAnEmbeddedPointerInAnOptionalValue(t *testing.T) {
	m := newMachine[one[int, *embedding]]()
	hiddenWith := func(name string) wire.HiddenHashes {
		require.NoError(t, m.write(func(s *one[int, *embedding]) { s.Rows.Put(1, &embedding{&promoted{name}}) }))
		return hiddenOf(m)
	}
	require.Equal(t, "github.com/oarlock/oarlock/test/tables.embedding", hiddenWith("a").DifferingType(hiddenWith("b")))
}

// encoded has no pointer of its own, so only T decides whether it needs a second hash.
type encoded[T any] struct{ data T }

func (e encoded[T]) MarshalBinary() ([]byte, error)     { return json.Marshal(e.data) }
func (e *encoded[T]) UnmarshalBinary(data []byte) error { return json.Unmarshal(data, &e.data) }

// requireOneHashDiffers stores two values, whose JSON is the format with two numbers.
func requireOneHashDiffers[T any](t *testing.T, format string) {
	m := newMachine[one[int, encoded[T]]]()
	hashesWith := func(number int) (uint64, wire.HiddenHashes) {
		var row encoded[T]
		require.NoError(t, row.UnmarshalBinary(fmt.Appendf(nil, format, number)))
		require.NoError(t, m.write(func(s *one[int, encoded[T]]) { s.Rows.Put(1, row) }))
		return m.StateHash(), hiddenOf(m)
	}
	hash, hidden := hashesWith(1)
	otherHash, otherHidden := hashesWith(2)
	require.True(t, hash != otherHash || hidden.DifferingType(otherHidden) != "", "no hash sees the data in a %T", *new(T))
}

// inEachContainer puts a T at each kind of place that a Go type can have.
func inEachContainer[T any](t *testing.T, format string) {
	requireOneHashDiffers[T](t, format)
	requireOneHashDiffers[[]T](t, "["+format+"]")
	requireOneHashDiffers[[1]T](t, "["+format+"]")
	requireOneHashDiffers[map[string]T](t, `{"a":`+format+"}")
	requireOneHashDiffers[struct{ A T }](t, `{"A":`+format+"}")
}

func TestOneHashSeesTheDataInEachContainerOfATypeThatEncodesItself(t *testing.T) {
	inEachContainer[*int](t, "%d")
	inEachContainer[any](t, "%d")
	inEachContainer[map[string][]*int](t, `{"a":[%d]}`)
}

func TestOnlyTypesThatHideDataHaveASecondHash(t *testing.T) {
	require.Nil(t, hiddenOf(newMachine[fullState]()))
	require.Nil(t, hiddenOf(newMachine[hiddenState[netip.Prefix]]()))
	require.Nil(t, hiddenOf(newMachine[one[int, big.Int]]()))
}

type (
	factor      struct{ Secret string }
	addedFactor struct {
		Secret   string
		LastUsed int
	}
	renamedFactor struct {
		Key string `json:"Secret"`
	}
)

// factorModel stores the user in its command.
func factorModel[F any]() *oarlock.Model[*one[int, boxed[F]], boxed[F], int] {
	return oarlock.NewModel(&one[int, boxed[F]]{}, func(s *one[int, boxed[F]], _ oarlock.Entry, user boxed[F]) (int, error) {
		s.Rows.Put(s.Rows.Len()%5, user)
		return 0, nil
	}).Named("users").Strict()
}

func TestSmtestFindsAHiddenFieldThatARolloutLoses(t *testing.T) {
	slowtest.Mark(t)
	before, added, renamed := factorModel[factor](), factorModel[addedFactor](), factorModel[renamedFactor]()
	check := func(previous, next func() oarlock.StateMachine, lastUsed int) error {
		command := func(r *rand.Rand) []byte {
			return added.Encode(boxed[addedFactor]{&addedFactor{fmt.Sprint(r.IntN(9)), lastUsed}})
		}
		report, err := smtest.Check(next, smtest.Options{Previous: previous, Command: command})
		require.NoError(t, err)
		return report.Err()
	}
	require.ErrorContains(t, check(before.New, added.New, 7), "the data behind the pointers in")
	require.NoError(t, check(before.New, added.New, 0))
	require.NoError(t, check(before.New, renamed.New, 0))
	require.NoError(t, check(added.New, before.New, 7), "the release removes the field")
}

func TestVerifyListsAHiddenFieldThatARolloutHasLost(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	ctx, c := testcluster.Context(t), testcluster.New[*oarlock.Node](t)
	before, after := factorModel[factor](), factorModel[addedFactor]()
	var members []oarlock.Member
	for id := range oarlock.ServerID(3) {
		members = append(members, oarlock.Member{ID: id + 1, Address: c.Address(id + 1)})
	}
	nodes := map[oarlock.ServerID]*oarlock.Node{}
	start := func(id oarlock.ServerID, machine oarlock.StateMachine) {
		o := oarlock.Options{Cluster: t.Name(), ID: id, Dir: c.Dir(id), Machine: machine, Logger: slog.New(slog.DiscardHandler)}
		nodes[id] = c.Add(id)(oarlock.Run(ctx, o, members...))
	}
	verify := func() (result oarlock.CheckResult) {
		testcluster.Wait(t, "a check of all servers", func() bool {
			var err error
			result, err = nodes[1].Verify(ctx)
			return err == nil && !slices.ContainsFunc(result.Replicas, func(r client.ReplicaCheck) bool { return !r.Hashed })
		})
		return result
	}
	start(1, after.New())
	start(2, before.New())
	start(3, before.New())
	_, err := after.Propose(ctx, nodes[1], boxed[addedFactor]{&addedFactor{"secret", 7}})
	require.NoError(t, err)
	require.True(t, verify().Agrees(), "two programs are not compared")

	for _, id := range []oarlock.ServerID{2, 3} {
		_, err = nodes[1].Client().TakeSnapshot(ctx, c.Address(id)) // A replay would bring the field back.
		require.NoError(t, err)
		c.Stop(id)
		start(id, after.New())
	}
	result := verify()
	require.Len(t, result.Differences, 1)
	require.Equal(t, client.DifferenceHidden, result.Differences[0].Kind)
	require.Contains(t, result.Differences[0].Text, "addedFactor")
	require.Equal(t, []oarlock.ServerID{1}, result.Differences[0].Servers)
	require.False(t, slices.ContainsFunc(result.Replicas, func(r client.ReplicaCheck) bool { return r.Quarantined }))

	const advice = "`oarlock leader transfer ID`, and run `oarlock state replace ID --force`"
	require.Contains(t, result.Differences[0].Text, advice)
	testcluster.Wait(t, "a refusal that names the way out", func() bool {
		if nodes[1].TransferLeadership(ctx, 1) != nil {
			return false
		}
		_, err := nodes[1].ReplaceState(ctx, 2)
		require.Error(t, err, "no majority proves which side is right")
		return strings.Contains(err.Error(), advice)
	})
	for _, id := range []oarlock.ServerID{2, 3} {
		testcluster.Retry(t, "a copy of the state of server 1", func() error {
			if err := nodes[1].Client().TransferLeadership(ctx, 1); err != nil {
				return err
			}
			_, err := nodes[1].Client().ReplaceState(ctx, id, true)
			return err
		})
	}
	require.True(t, verify().Agrees())
	require.NoError(t, after.Read(ctx, nodes[3], func(s *one[int, boxed[addedFactor]]) {
		user, _ := s.Rows.Get(0)
		assert.Equal(t, 7, user.data.LastUsed)
	}))
}

package messages

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/smtest"
	"github.com/oarlock/oarlock/test/messages/pb"
)

// A plan contains itself in every possible way.
type (
	plan struct {
		Name   string
		Next   *plan
		Steps  []plan
		ByName map[string]*plan
		Forks  []fork
		Tags   tags
		Links  *links
	}
	fork struct {
		Weight int
		Then   plan
		Else   [1]plan
	}
	tags  map[string]tags
	links []*links
)

// complete gives a plan the maps that Get would.
func complete(p plan) plan {
	if p.ByName == nil {
		p.ByName = map[string]*plan{}
	}
	if p.Tags == nil {
		p.Tags = tags{}
	}
	return p
}

func randomPlan(r *rand.Rand, depth int) plan {
	p := complete(plan{Name: []string{"", "a", "b"}[r.IntN(3)]})
	for range min(depth, r.IntN(4)) {
		inner, name := randomPlan(r, depth-1), fmt.Sprint(r.IntN(2))
		switch r.IntN(7) {
		case 0:
			p.Next = &inner
		case 1:
			p.Steps = append(p.Steps, inner)
		case 2:
			p.ByName[name] = &inner
		case 3:
			p.Forks = append(p.Forks, fork{r.IntN(2), inner, [1]plan{randomPlan(r, depth-1)}})
		case 4:
			p.Tags[name] = inner.Tags
		case 5:
			p.Links = &links{inner.Links}
		default:
			p.ByName[name] = nil
		}
	}
	return p
}

func TestRecursiveRowsEqualTheGoldenFile(t *testing.T) {
	leaf := complete(plan{Name: "leaf"})
	whole := plan{
		"root", &leaf,
		[]plan{complete(plan{Next: &leaf})},
		map[string]*plan{"a": &leaf, "b": nil},
		[]fork{{1, leaf, [1]plan{leaf}}},
		tags{"a": {"b": nil}},
		&links{nil, {}},
	}
	free, err := structpb.NewStruct(map[string]any{"list": []any{"a", nil, []any{1.5}}, "object": map[string]any{"open": false}})
	require.NoError(t, err)
	plans, restoredPlans := describeRows(t, whole)
	forest, restoredForest := describeRows(t, whole.Tags)
	values, restoredValues := describeRows(t, free)
	requireGolden(t, "recursive", plans+forest+values)
	require.Equal(t, whole, restoredPlans.get(t, 0))
	require.Equal(t, whole.Tags, restoredForest.get(t, 0))
	require.Equal(t, pb.Describe(free), pb.Describe(restoredValues.get(t, 0)))
}

func TestRandomRecursiveStructsSurviveAndDifferInTheirHashes(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	s, restored, byHash := newStore[plan](), newStore[plan](), map[uint64]plan{}
	for range *rounds {
		row := randomPlan(r, 4)
		require.NoError(t, restored.Restore(bytes.NewReader(s.put(t, row).save(t))))
		require.Equal(t, row, restored.get(t, 0))
		require.Equal(t, s.TableHashes(), restored.TableHashes())
		if other, exists := byHash[s.StateHash()]; exists {
			require.Equal(t, other, row)
		}
		byHash[s.StateHash()] = row
	}
}

func TestRandomRecursiveMessagesSurvive(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	requireRowsSurvive[*pb.Tree](t, r)
	requireRowsSurvive[*structpb.Value](t, r)
}

// An expression has ten kinds of nodes, as a language does.
type (
	expression struct {
		Not, Negate          *struct{ Of *expression }
		And, Or, List        *struct{ Of []expression }
		Add, Compare, Index  *struct{ Left, Right *expression }
		Call                 *struct{ Arguments map[string]expression }
		Choice               *struct{ If, Then, Else expression }
		Constant, Identifier string
	}
	// Each knot refers to all others, which gives more paths than any machine could list.
	knot[T any] struct {
		A []knot[[0]int]
		B []knot[[1]int]
		C []knot[[2]int]
		D []knot[[3]int]
		E []knot[[4]int]
		F []knot[[5]int]
		G []knot[[6]int]
		H []knot[[7]int]
		I []knot[[8]int]
		J []knot[[9]int]
		K []knot[[10]int]
		L []knot[[11]int]
	}
)

func TestRealRecursiveTypesFitAndAKnotIsRefusedByName(t *testing.T) {
	file := protodesc.ToFileDescriptorProto(descriptorpb.File_google_protobuf_descriptor_proto)
	require.True(t, proto.Equal(file, newStore[*descriptorpb.FileDescriptorProto]().put(t, file).get(t, 0)))
	not := expression{Not: &struct{ Of *expression }{&expression{Identifier: "x"}}}
	require.Equal(t, not, newStore[expression]().put(t, not).get(t, 0))
	require.Regexp(t, `rows of the type messages.knot.* more than 10000 paths`, asRow[knot[int]]())
}

// refusalOfPut also requires that a refused row changes nothing.
func refusalOfPut[V any](t *testing.T, s *store[V], row V) string {
	before := s.StateHash()
	s.next = func(table *oarlock.Table[int, V]) { table.Put(0, row) }
	reason, err := s.Refusal(s.execute([]byte{0}))
	require.NoError(t, err)
	require.Equal(t, reason == "", before != s.StateHash())
	return reason
}

const nestingRefusal = "the table state.Rows cannot store a row that contains itself, is nested more than 100 levels deep, " +
	"or has more than 1000000 nested values; store its parts as rows"

// requireDepth wraps a value at random until a row is too deep. Each wrapper must add one level.
func requireDepth[V any](t *testing.T, typeName string, row V, wrappers ...func(V) V) {
	r, s := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), newStore[V]()
	wrap := func() { row = wrappers[r.IntN(len(wrappers))](row) }
	for range 100 {
		wrap()
	}
	require.Empty(t, refusalOfPut(t, s, row))
	require.NoError(t, newStore[V]().Restore(bytes.NewReader(s.save(t))))
	_, err := newEcho[V]().call(s.get(t, 0))
	require.NoError(t, err, "a command and a result must be able to carry the row")
	wrap()
	require.Equal(t, nestingRefusal, refusalOfPut(t, s, row))
	require.Contains(t, strings.Join(s.Inspect().CallProblems, "\n"), typeName)
}

func TestRowMayHaveExactlyAHundredLevels(t *testing.T) {
	requireDepth(t, "messages.", plan{Steps: []plan{}},
		func(p plan) plan { return plan{Next: &p} },
		func(p plan) plan { return plan{Steps: []plan{{}, p}} },
		func(p plan) plan { return plan{ByName: map[string]*plan{"a": &p, "b": {}}} },
		func(p plan) plan { return plan{Forks: []fork{{Then: p}}} },
		func(p plan) plan { return plan{Forks: []fork{{Else: [1]plan{p}}}} })
	requireDepth(t, "messages.tags", tags{}, func(inner tags) tags { return tags{"a": inner} })
	requireDepth(t, "pb.Tree", new(pb.Tree),
		func(m *pb.Tree) *pb.Tree { return &pb.Tree{Children: []*pb.Tree{m}} },
		func(m *pb.Tree) *pb.Tree { return &pb.Tree{Named: map[string]*pb.Tree{"a": m}} },
		func(m *pb.Tree) *pb.Tree { return &pb.Tree{Graft: &pb.Graft{Tree: m}} })
	requireDepth(t, "structpb.Value", structpb.NewNullValue(),
		func(v *structpb.Value) *structpb.Value {
			return structpb.NewListValue(&structpb.ListValue{Values: []*structpb.Value{v}})
		},
		func(v *structpb.Value) *structpb.Value {
			return structpb.NewStructValue(&structpb.Struct{Fields: map[string]*structpb.Value{"a": v}})
		})
}

// cyclicPlans returns plans that contain themselves, each in another way.
func cyclicPlans() []plan {
	byPointer, bySlice, byMap := new(plan), make([]plan, 2), tags{}
	byPointer.Next, bySlice[0].Steps, bySlice[1].Steps, byMap["a"], byMap["b"] = byPointer, bySlice, bySlice, byMap, byMap
	forks := make([]fork, 1)
	forks[0].Else[0].Forks = forks
	return []plan{*byPointer, bySlice[0], {Tags: byMap}, {Forks: forks}}
}

func TestRowThatContainsItselfIsRefused(t *testing.T) {
	for _, row := range cyclicPlans() {
		require.Equal(t, nestingRefusal, refusalOfPut(t, newStore[plan](), row))
	}
	tree := new(pb.Tree)
	tree.Children = []*pb.Tree{tree, tree}
	require.Equal(t, nestingRefusal, refusalOfPut(t, newStore[*pb.Tree](), tree))
}

func TestSharedValuesCannotGrowIntoAHugeRow(t *testing.T) {
	type list []list
	var graph list
	for range 60 {
		graph = slices.Repeat(list{graph}, 4)
	}
	s := newStore[list]()
	require.Equal(t, nestingRefusal, refusalOfPut(t, s, graph[0][0]))
	require.Equal(t, nestingRefusal, refusalOfPut(t, s, make(list, 1_000_001)))
	require.Empty(t, refusalOfPut(t, s, make(list, 1_000_000)))
}

func TestCycleInAnInactiveFieldIsOmittedWithANote(t *testing.T) {
	for i, row := range cyclicPlans() {
		s := newStore[plan]()
		require.NoError(t, s.activate(newStore[struct{ Name string }]().Schema()))
		require.Equal(t, complete(plan{}), s.put(t, row).get(t, 0))
		require.Contains(t, fmt.Sprint(s.Inspect()), "state.Rows[]."+[]string{"Next", "Steps", "Tags", "Forks"}[i]+" before it was active")
	}
}

// These releases of a node drop a plain field and a recursive one.
type (
	fullNode struct {
		Name, Note string
		Left       *fullNode
		Right      []fullNode
	}
	nodeWithoutNote struct {
		_     struct{} `oarlock:"dropped=Note"`
		Name  string
		Left  *nodeWithoutNote
		Right []nodeWithoutNote
	}
	nodeWithoutRight struct {
		_          struct{} `oarlock:"dropped=Right"`
		Name, Note string
		Left       *nodeWithoutRight
	}
)

func randomNode(r *rand.Rand, depth int) *fullNode {
	n := &fullNode{Name: fmt.Sprint(r.IntN(9)), Note: fmt.Sprint(r.IntN(9))}
	if depth > 0 && r.IntN(4) > 0 {
		n.Left = randomNode(r, depth-1)
	}
	for range min(depth, r.IntN(3)) {
		n.Right = append(n.Right, *randomNode(r, depth-1))
	}
	return n
}

func (n *fullNode) withoutNote() *nodeWithoutNote {
	if n == nil {
		return nil
	}
	next := &nodeWithoutNote{Name: n.Name, Left: n.Left.withoutNote()}
	for _, child := range n.Right {
		next.Right = append(next.Right, *child.withoutNote())
	}
	return next
}

func (n *fullNode) withoutRight() *nodeWithoutRight {
	if n == nil {
		return nil
	}
	return &nodeWithoutRight{Name: n.Name, Note: n.Note, Left: n.Left.withoutRight()}
}

// requireDrop runs a release from fullNode to N, and back. It returns the names of the sums that both programs compare.
func requireDrop[N any](t *testing.T, convert func(*fullNode) *N) (compared []string) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range *rounds / 10 {
		older, newer, restored := newStore[*fullNode](), newStore[*N](), newStore[*N]()
		for _, s := range []server{older.server, newer.server, restored.server} {
			require.NoError(t, s.activate(older.Schema()))
		}
		first, second := randomNode(r, 4), randomNode(r, 4)
		older.put(t, second).put(t, first, second)
		newer.put(t, convert(first), convert(second))
		require.NoError(t, restored.Restore(bytes.NewReader(older.save(t))))
		require.Equal(t, convert(first), restored.get(t, 0))
		require.Equal(t, newer.TableHashes(), restored.TableHashes())

		shared := older.TableHashes()
		maps.DeleteFunc(shared, func(name string, _ uint64) bool { _, has := newer.TableHashes()[name]; return !has })
		require.Subset(t, newer.TableHashes(), shared)
		compared = slices.Sorted(maps.Keys(shared))

		// The older program sees the field become inactive, and then active again.
		for _, s := range []server{older.server, newer.server, restored.server} {
			require.NoError(t, s.ChangeSchema(newer.Schema()))
			require.Equal(t, newer.TableHashes(), s.TableHashes())
			require.Equal(t, newer.StateHash(), s.StateHash())
		}
		require.NoError(t, older.ChangeSchema(older.Schema()))
		require.Equal(t, newer.StateHash(), older.StateHash())
		fresh := newStore[*fullNode]().put(t, older.get(t, 0), second)
		require.Equal(t, fresh.TableHashes(), older.put(t, older.get(t, 0), second).TableHashes())
	}
	return compared
}

func TestProgramsAgreeWhileAFieldOfARecursiveRowIsDropped(t *testing.T) {
	require.Len(t, requireDrop(t, (*fullNode).withoutNote), 1+2*3, "the table, and both parts of each remaining field")
	require.Equal(t,
		[]string{"state.Rows table[int]*struct", "state.Rows[].Left *^state.Rows[]", "state.Rows[].Name string", "state.Rows[].Note string"},
		requireDrop(t, (*fullNode).withoutRight))
}

func TestProgramThatWouldMisreadNestedValuesIsRefused(t *testing.T) {
	type (
		lacking struct{ Name, Note string }
		flat    struct {
			Name, Note string
			Left       *lacking
			Right      []flat
		}
	)
	schema := newStore[*fullNode]().Schema()
	require.ErrorContains(t, newStore[*lacking]().activate(schema), "has the field state.Rows[].Left, which")
	require.ErrorContains(t, newStore[*flat]().activate(schema), "Left has type *^state.Rows[] in the group, but *struct")
	require.ErrorContains(t, newStore[*pb.Stump]().activate(newStore[*pb.Tree]().Schema()), "has the field state.Rows[].2, which")
}

// nodeModel stores random nodes. If it is faulty, it stores the wrong one.
func nodeModel[N any](convert func(*fullNode) *N, fault uint64) *oarlock.Model[*one[*N], uint64, int] {
	return oarlock.NewModel(new(one[*N]), func(s *one[*N], _ oarlock.Entry, seed uint64) (int, error) {
		s.Rows.Put(int(seed%4), convert(randomNode(rand.New(rand.NewPCG(seed, fault)), 2)))
		return s.Rows.Len(), nil
	})
}

func TestConformanceSuiteFollowsTheDropOfARecursiveField(t *testing.T) {
	slowtest.Mark(t)
	previous := nodeModel(func(n *fullNode) *fullNode { return n }, 0)
	options := smtest.Options{Previous: previous.New, Command: func(r *rand.Rand) []byte { return previous.Encode(r.Uint64()) }}
	report, err := smtest.Check(nodeModel((*fullNode).withoutRight, 0).New, options)
	require.NoError(t, err)
	require.Empty(t, report.Findings)
	report, err = smtest.Check(nodeModel((*fullNode).withoutRight, 1).New, options)
	require.NoError(t, err)
	require.Regexp(t, "the previous and the new program differ", report.Findings)
}

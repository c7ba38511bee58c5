package messages

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/test/messages/pb"
)

// withoutNames returns a schema as 0.10.0 has stored it, or as a member reports it if the names are too large.
func withoutNames(items []string) []string {
	return slices.DeleteFunc(slices.Clone(items), func(item string) bool { return strings.HasPrefix(item, "name:") })
}

// edited returns the schema of another release. Each pair replaces the end of items.
func edited(items []string, pairs ...string) []string {
	text := strings.Join(items, "\n") + "\n"
	for pair := range slices.Chunk(pairs, 2) {
		text = strings.ReplaceAll(text, pair[0]+"\n", pair[1]+"\n")
	}
	return slices.Sorted(strings.SplitSeq(strings.TrimSpace(text), "\n"))
}

// withColors returns the schema of a release whose enum Color has COLOR_NONE and the given numbers, under some name.
func withColors(items []string, prefix string, numbers ...int32) (result []string) {
	for _, item := range items {
		path, isRed := strings.CutSuffix(item, ".COLOR_RED 1")
		if !isRed {
			result = append(result, item)
			continue
		}
		for _, number := range numbers {
			result = append(result, fmt.Sprintf("%s.%s%d %[3]d", path, prefix, number))
		}
	}
	return slices.Sorted(slices.Values(result))
}

func TestNameItemsHaveTheDocumentedForm(t *testing.T) {
	require.Subset(t, newStore[*pb.Kinds]().Schema(), []string{
		"name:state.Rows[].color 2", "name:state.Rows[].2.COLOR_RED 1", "name:state.Rows[].32.COLOR_NONE 0",
		"name:state.Rows[].43.COLOR_RED 1", "name:state.Rows[].17.3[].done 2",
	})
	require.Subset(t, newEcho[*pb.Tree]().Schema(), []string{"name:command.children 2", "name:result.4.more 2"})
}

func TestLeaderRejectsExactlyTheEnumValuesThatMembersDispute(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	e, outcomes := newEcho[*pb.Kinds](), map[bool]int{}
	own := e.Schema()
	subset := func(of ...int32) []int32 { return slices.DeleteFunc(of, func(int32) bool { return r.IntN(2) == 0 }) }
	for range 40 {
		// The leader defines the value 1. Other releases call it differently, which must not matter.
		active, peer := subset(1), subset(1, 2)
		activeItems, peerItems := withColors(own, "OLD", active...), withColors(own, "NEW", peer...)
		isChecked, lacksPeerNames := r.IntN(4) > 0, r.IntN(4) == 0
		if !isChecked {
			activeItems = withoutNames(own)
		}
		if lacksPeerNames {
			peerItems, peer = withoutNames(own), active
		}
		require.NoError(t, e.activate(activeItems))
		e.SetPeerSchemas([][]string{peerItems})
		for value := range int32(4) {
			isActive, color := slices.Contains(active, value), pb.Color(value)
			isDisputed := isChecked && (isActive != (value == 1) || isActive != slices.Contains(peer, value))
			for _, command := range []*pb.Kinds{
				{Color: color}, {OptionalColor: &color}, {ColorList: []pb.Color{0, color}}, {ByS64: map[int64]pb.Color{1: color}},
			} {
				encoded := e.model.Encode(command)
				require.Equal(t, isDisputed, e.Admit(encoded) != nil, "%v; active %v, peer %v", command, active, peer)
				wireOf(t, e.execute(encoded)) // No entry in the log is refused.
			}
			outcomes[isDisputed]++
		}
	}
	require.Len(t, outcomes, 2)
}

func TestRemovedEnumValueMustBeDeclared(t *testing.T) {
	const advice = "declare its number with Model.Dropped"
	rows := newStore[*pb.Kinds]()
	before := withColors(rows.Schema(), "OLD", 1, 2)
	require.ErrorContains(t, rows.activate(before), advice)
	dropping := newStore(func(m *oarlock.Model[*one[*pb.Kinds], int, int]) { m.Dropped(pb.Color(0), 2) })
	require.NoError(t, dropping.activate(before))
	require.EqualValues(t, 2, dropping.put(t, &pb.Kinds{Color: 2}).get(t, 0).GetColor())
	require.Empty(t, dropping.Inspect().Dropped)

	calls := newEcho(func(m *oarlock.Model[*int, *pb.Kinds, *pb.Kinds]) { m.Dropped(pb.Color(0), 2) })
	command := calls.model.Encode(&pb.Kinds{Color: 2})
	require.ErrorContains(t, calls.Admit(command), "the enum value 2 was removed")
	before = withColors(calls.Schema(), "OLD", 1, 2)
	require.NoError(t, calls.activate(before))
	wireOf(t, calls.execute(command))

	require.Contains(t, panicOf(func() { oarlock.ModelOf(new(int)).Dropped(pb.Color(0), 1).New() }), "the value COLOR_RED has it")

	lacking := newEcho[*pb.Kinds]()
	require.NoError(t, lacking.activate(before))
	require.ErrorContains(t, lacking.Admit(command), advice)
	defer func() { require.ErrorContains(t, recover().(*statemachine.Broken).Err, advice) }()
	lacking.execute(command)
}

func TestKnownNameAtAnotherNumberStopsTheProgramUnlessItIsDeclared(t *testing.T) {
	for want, pairs := range map[string][]string{
		`i32 in oarlock.test.Kinds has the number 4 .* but 3`:       {".i32 3", ".other 3", ".s32 4", ".i32 4"},
		`text in oarlock.test.Line has the number 2 .* but 1`:       {".done 2", ".text 2", ".text 1", ".done0 1"},
		`COLOR_RED in oarlock.test.Color has the number 0 .* but 1`: {".COLOR_RED 1", ".BLUE 1", ".COLOR_NONE 0", ".COLOR_RED 0"},
	} {
		for _, s := range []server{newStore[*pb.Kinds]().server, newEcho[*pb.Kinds]().server} {
			require.Regexp(t, want, s.activate(edited(s.Schema(), pairs...)))
		}
		declared := newStore(func(m *oarlock.Model[*one[*pb.Kinds], int, int]) {
			m.ReusesName(new(pb.Kinds), "i32").ReusesName(new(pb.Line), "text").ReusesName(pb.Color(0), "COLOR_RED")
		})
		require.NoError(t, declared.activate(edited(declared.Schema(), pairs...)))
	}
	renamed := newStore[*pb.Kinds]()
	require.NoError(t, renamed.activate(edited(renamed.Schema(), ".i32 3", ".other 3", ".COLOR_RED 1", ".BLUE 1")))
	dropping := newStore[*pb.NarrowCard](dropCardFields)
	require.NoError(t, dropping.activate(edited(newStore[*pb.Card]().Schema(), ".age 2", ".title 2")))
}

// An update has its mask beside a message, or in a struct of its own.
type update[M any] struct {
	Card  M
	Mask  *fieldmaskpb.FieldMask
	Other struct{ Line *pb.Line }
	Far   struct{ Mask *fieldmaskpb.FieldMask }
}

func maskOf(paths string) *fieldmaskpb.FieldMask {
	return &fieldmaskpb.FieldMask{Paths: strings.Split(paths, ",")}
}

func TestMaskIsRejectedOnlyIfMembersDisputeANameOfItsMessage(t *testing.T) {
	e := newEcho[update[*pb.Card]]()
	own := e.Schema()
	for _, c := range []struct {
		from, to                 string // how the other release differs
		mask                     string
		isNearFine, isFarOneFine bool
	}{
		{".ratio 7", ".share 7", "name,ratio", false, false},
		{".ratio 7", ".share 7", "share", false, false},
		{".ratio 7", ".share 7", "ratio,unknown", false, false},
		{".ratio 7", ".share 7", "name,main.text,unknown,*,", true, true},
		{".8.done 2", ".8.over 2", "main.done", false, false},
		{".8.done 2", ".8.over 2", "main,main.text,lines.*.done", true, true},
		{".3[].done 2", ".3[].over 2", "lines.*.done", false, false},
		{".3[].done 2", ".3[].over 2", "lines.done", false, false},
		{".4[].done 2", ".4[].over 2", "by_name.ada.done", false, false},
		{".4[].done 2", ".4[].over 2", "by_name.done", true, true},
		{"Other.Line.text 1", "Other.Line.name 1", "name,age", true, true},
		{"Other.Line.text 1", "Other.Line.name 1", "name", true, false},
	} {
		other := edited(own, c.from, c.to)
		require.NotEqual(t, own, other)
		near, far := update[*pb.Card]{Mask: maskOf(c.mask)}, update[*pb.Card]{}
		far.Far.Mask = near.Mask
		check := func(active, peer []string, isNearFine, isFarOneFine bool) {
			require.NoError(t, e.activate(active))
			e.SetPeerSchemas([][]string{peer})
			require.Equal(t, isNearFine, e.Admit(e.model.Encode(near)) == nil, "%+v", c)
			require.Equal(t, isFarOneFine, e.Admit(e.model.Encode(far)) == nil, "%+v", c)
		}
		check(own, other, c.isNearFine, c.isFarOneFine)
		check(other, other, c.isNearFine, c.isFarOneFine)
		check(withoutNames(own), other, true, true)
		check(own, withoutNames(own), true, true)
	}
}

func TestOldLeaderRejectsAMaskWithAFollowersNewFieldUntilItIsActive(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		isUpgraded, calls := map[raft.ServerID]bool{}, newEcho[update[*pb.Card]]()
		cluster := servertest.Start(t, servertest.Options{Machine: func(id raft.ServerID) statemachine.StateMachine {
			if isUpgraded[id] {
				return newEcho[update[*pb.Card]]().model.New() // Each echo records what it has received.
			}
			return newEcho[update[*pb.NarrowCard]]().model.New()
		}})
		send := func(paths string) error {
			command := calls.model.Encode(update[*pb.Card]{Mask: maskOf(paths)})
			_, err := cluster.Propose(t.Context(), command)
			return err
		}
		require.NoError(t, send("age"), "no member has that name")
		leader, err := cluster.Leader(t.Context())
		require.NoError(t, err)
		for _, id := range []raft.ServerID{leader%3 + 1, (leader+1)%3 + 1, leader} {
			require.NoError(t, cluster.Stop(id))
			isUpgraded[id] = true
			require.NoError(t, cluster.Start(id))
			time.Sleep(10 * time.Second)
			if id != leader {
				require.ErrorIs(t, send("age"), client.ErrRejected)
				require.ErrorContains(t, send("title"), `the field mask names "title"`)
				require.NoError(t, send("unknown"))
			}
		}
		require.NoError(t, send("age,name"))
		for _, id := range cluster.IDs() {
			require.Empty(t, cluster.Server(id).Status().Troubles)
		}
	})
}

func TestNamesAreLeftOutOfASchemaThatTheyWouldMakeTooLarge(t *testing.T) {
	type four[T any] struct{ FirstOfFourMessages, SecondOfFourMessages, ThirdOfFourMessages, LastOfFourMessages T }
	e := newEcho[four[four[four[*pb.Kinds]]]]()
	require.Equal(t, withoutNames(e.Schema()), e.Schema())
	require.Contains(t, fmt.Sprint(e.Inspect().Advice), "do not fit into a schema")
}

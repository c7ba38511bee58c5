package messages

import (
	"errors"
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/test/messages/pb"
)

var rounds = flag.Int("rounds", 150, "the number of random messages of each type")

var (
	marshal   = proto.MarshalOptions{AllowPartial: true, Deterministic: true}
	unmarshal = proto.UnmarshalOptions{AllowPartial: true, Resolver: new(protoregistry.Types)}
)

func empty[M proto.Message]() (m M) { return m.ProtoReflect().New().Interface().(M) }

func random[M proto.Message](r *rand.Rand) M {
	m := empty[M]()
	pb.Fill(r, m, 4)
	return m
}

// libraryReads returns the description of what the library decodes.
func libraryReads[M proto.Message](t *testing.T, wire []byte) string {
	m := empty[M]()
	require.NoError(t, unmarshal.Unmarshal(wire, m))
	require.Empty(t, m.ProtoReflect().GetUnknown())
	return pb.Describe(m)
}

// requireLikeTheLibrary checks a command that the model admits.
func requireLikeTheLibrary[M proto.Message](t *testing.T, e *echo[M], wire []byte) {
	want, command := libraryReads[M](t, wire), bin(wire)
	result := wireOf(t, e.execute(command))
	clear(command) // The log may reuse its memory.
	require.Equal(t, want, pb.Describe(e.received), "%x", wire)
	require.Equal(t, want, libraryReads[M](t, result), "%x", wire)
	require.Equal(t, result, wireOf(t, e.execute(bin(result))))
}

func compareWithTheLibrary[M proto.Message](t *testing.T, r *rand.Rand) {
	e := newEcho[M]()
	for range *rounds {
		// Several messages in a row are valid too. They repeat numbers, keys and the members of oneofs.
		var wire []byte
		for range 1 + r.IntN(3) {
			var err error
			wire, err = marshal.MarshalAppend(wire, random[M](r))
			require.NoError(t, err)
		}
		require.NoError(t, e.Admit(bin(wire)))
		requireLikeTheLibrary(t, e, wire)

		sent := random[M](r)
		result, err := e.call(sent)
		require.NoError(t, err)
		answer, err := e.query.Ask(t.Context(), e.server, sent)
		require.NoError(t, err)
		decoded, _, err := e.model.Decode(e.model.Encode(sent))
		require.NoError(t, err)
		for _, got := range []M{result, answer, decoded} {
			require.Equal(t, pb.Describe(sent), pb.Describe(got))
		}
	}
}

func TestRandomMessagesAreDecodedAndEncodedAsTheLibraryDoes(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	compareWithTheLibrary[*pb.Kinds](t, r)
	compareWithTheLibrary[*pb.Legacy](t, r)
	compareWithTheLibrary[*pb.NarrowCard](t, r)
	compareWithTheLibrary[*pb.Tree](t, r)
	compareWithTheLibrary[*structpb.Value](t, r)
}

// fuzzOne requires that admission and execution agree, and that the library reads the same from whatever they accept.
func fuzzOne[M proto.Message](t *testing.T, e *echo[M], wire []byte) {
	_, _, _ = e.model.Decode(bin(wire)) // It skips unknown numbers, and must not panic.
	if e.Admit(bin(wire)) == nil {
		requireLikeTheLibrary(t, e, wire)
		return
	}
	reason, err := e.Refusal(e.execute(bin(wire)))
	require.NoError(t, err)
	require.NotEmpty(t, reason)
}

func FuzzWireBytes(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 0))
	for range 4 {
		for _, m := range []proto.Message{random[*pb.Kinds](r), random[*pb.Legacy](r), random[*pb.Tree](r)} {
			wire, err := marshal.Marshal(m)
			require.NoError(f, err)
			f.Add(wire)
		}
	}
	kinds, legacy, tree, stump := newEcho[*pb.Kinds](), newEcho[*pb.Legacy](), newEcho[*pb.Tree](), newStump()
	require.NoError(f, stump.activate(tree.Schema()))
	f.Fuzz(func(t *testing.T, wire []byte) {
		fuzzOne(t, kinds, wire)
		fuzzOne(t, legacy, wire)
		fuzzOne(t, tree, wire)
		requireSameRefusal(t, wire, tree.server, stump.server)
	})
}

func TestUnusualWireBytesAreAccepted(t *testing.T) {
	kinds, legacy := newEcho[*pb.Kinds](), newEcho[*pb.Legacy]()
	for _, wire := range []string{
		"\x88\x80\x00\x82\x80\x00",                         // a long tag, and a bool that is 2
		"\x18\xff\xff\xff\xff\x0f",                         // a negative int32 in five bytes
		"\x20\x83\x80\x80\x80\x70\x30\x81\x80\x80\x80\x10", // more than 32 bits
		"\x10\x63", // an enum without that value
		"\xf0\x01\x01\xf2\x01\x02\x03\x04\xf0\x01\x05", // a list that is partly packed
		"\x9a\x02\x02\x01\x00\xf2\x01\x00",             // packed against the declaration, and an empty list
		"\xc2\x02\x00\xca\x02\x05\x12\x01a\x08\x07",    // an empty entry, and one whose value comes first
		"\x8a\x01\x05\x22\x03\x0a\x01k",                // an entry without its message
	} {
		require.NoError(t, kinds.Admit(bin(wire)), "%q", wire)
		requireLikeTheLibrary(t, kinds, []byte(wire))
	}
	const lacksRequiredFields = "\x23\x24"
	require.NoError(t, legacy.Admit(bin(lacksRequiredFields)))
	requireLikeTheLibrary(t, legacy, []byte(lacksRequiredFields))
}

// These texts can be the results of committed commands, so they must never change.
func TestInvalidWireBytesAreRefusedWithTheirPlace(t *testing.T) {
	const inactive = " in the group's active schema; a new field becomes active when every member has it, but a removed field or an extension never does"
	for s, texts := range map[server]map[string]string{
		newEcho[*pb.Kinds]().server: {
			"\x00":                              "command: a tag has an invalid number or wire type",
			"\x0e":                              "command: a tag has an invalid number or wire type",
			"\x80\x80\x80\x80\x10\x00":          "command: a tag has an invalid number or wire type",
			"\x0c":                              "command: a group ends that has not begun",
			"\x08":                              "command.1: the wire bytes are truncated",
			"\x7a\x02a":                         "command.15: the wire bytes are truncated",
			"\xfa\x01\x03abc":                   "command.31: the wire bytes are truncated",
			"\x08" + strings.Repeat("\xff", 11): "command.1: a varint has more than 64 bits",
			"\x0a\x01\x01":                      "command.1: it has the wire type 2 instead of 0",
			"\x8b\x01\x8c\x01":                  "command.17: it has the wire type 3 instead of 2",
			"\xc0\x02\x00":                      "command.40: it has the wire type 0 instead of 2",
			"\xc2\x02\x02\x18\x00":              "command.40: an entry of the map has the field 3",
			"\x8a\x01\x05\x1a\x03\x0a\x01\xff":  "command.17.3[].1: a string is not valid UTF-8; use a field of bytes",
			"\x8a\x01\x05\x22\x03\x0a\x01\xc0":  "command.17.4: a string is not valid UTF-8; use a field of bytes",
			"\x90\x01\x00":                      "command has no field 18" + inactive,
		},
		newEcho[*pb.Legacy]().server: {
			"\x12\x01\xff": "command.2: a string is not valid UTF-8; use a field of bytes",
			"\x1b\x08\x01": "command.3: the wire bytes are truncated",
			"\x1b\x24":     "command.3: a group ends that has not begun",
			"\x1a\x00":     "command.3: it has the wire type 2 instead of 3",
			"\xa0\x06\x01": "command has no field 100" + inactive,
		},
	} {
		for wire, want := range texts {
			require.ErrorContains(t, s.Admit(bin(wire)), want)
			reason, err := s.Refusal(s.execute(bin(wire)))
			require.NoError(t, err)
			require.Equal(t, "the command cannot be decoded: "+want, reason)
		}
		require.ErrorContains(t, s.Admit([]byte{0x80}), "must be a MessagePack bin")
		require.ErrorContains(t, s.Admit(append(bin(""), 0)), "1 bytes follow")
	}
}

// chain returns a tree with the given number of levels in its wire bytes.
func chain(levels int, usesMaps bool) *pb.Tree {
	tree := new(pb.Tree)
	for levels--; levels > 0; levels-- {
		if usesMaps && levels > 1 {
			tree = &pb.Tree{Named: map[string]*pb.Tree{"": tree}}
			levels--
		} else {
			tree = &pb.Tree{Children: []*pb.Tree{tree}}
		}
	}
	return tree
}

func TestTheLibraryReadsTheDeepestResultAndDeeperOnesAreRefused(t *testing.T) {
	slowtest.Mark(t)
	const levelsMax = 10_000
	for _, usesMaps := range []bool{false, true} {
		e := newEcho[*pb.Tree]()
		command := e.model.Encode(chain(levelsMax, usesMaps))
		require.NoError(t, e.Admit(command))
		deepest := wireOf(t, e.execute(command))
		require.NoError(t, proto.Unmarshal(deepest, new(pb.Tree)))

		deeper := protowire.AppendBytes([]byte{0x12}, deepest)
		require.ErrorContains(t, e.Admit(bin(deeper)), "nested too deeply")
		_, err := e.call(chain(levelsMax+1, usesMaps))
		require.ErrorContains(t, err, "cannot be encoded: messages are nested too deeply")
		_, _, err = e.model.Decode(bin(strings.Repeat("\x7b", levelsMax+1)))
		require.ErrorContains(t, err, "nested too deeply")
	}
}

func TestFewBytesCannotTakeMuchMemory(t *testing.T) {
	e := newEcho[[]*pb.Kinds]()
	const count = 400_000
	command := slices.Concat([]byte{0xdd, 0, count >> 16, count >> 8 & 0xff, count & 0xff}, slices.Repeat(bin(""), count))
	require.ErrorContains(t, e.Admit(command), "too much memory")

	files := newEcho[*descriptorpb.FileDescriptorSet]()
	require.ErrorContains(t, files.Admit(bin(strings.Repeat("\x0a\x00", 1<<20))), "too much memory")
}

func TestDescriptorsFitASchema(t *testing.T) {
	e := newEcho[*descriptorpb.FileDescriptorSet]()
	sent := &descriptorpb.FileDescriptorSet{File: []*descriptorpb.FileDescriptorProto{protodesc.ToFileDescriptorProto(pb.File_kinds_proto)}}
	got, err := e.call(sent)
	require.NoError(t, err)
	require.True(t, proto.Equal(sent, got))
}

func TestNilArrivesEmptyOnlyAsAWholeArgument(t *testing.T) {
	e := newEcho[*pb.Card]()
	require.Equal(t, bin(""), e.model.Encode(nil))
	require.NoError(t, e.Admit([]byte{0xc0}))
	require.Empty(t, wireOf(t, e.execute([]byte{0xc0})))
	require.NotNil(t, e.received)
	answer, err := e.query.Ask(t.Context(), e.server, nil)
	require.NoError(t, err)
	require.NotNil(t, answer)

	e.replace = func(*pb.Card) *pb.Card { return nil }
	result, err := e.call(nil)
	require.NoError(t, err)
	require.Nil(t, result)

	type Embedded struct{ Empty *pb.Line }
	type fields struct {
		*Embedded
		Missing *pb.Line
		List    []*pb.Line
	}
	got, err := newEcho[fields]().call(fields{&Embedded{new(pb.Line)}, nil, []*pb.Line{nil, {Text: "a"}}})
	require.NoError(t, err)
	require.True(t, got.Empty != nil && got.Missing == nil && got.List[0] == nil && got.List[1].GetText() == "a")
}

func TestNilMessagesInsideAMessageAreEmpty(t *testing.T) {
	for want, card := range map[string]*pb.Card{
		`[3=[[]] 4=["":[]] 6=[]]`: {Lines: []*pb.Line{nil}, ByName: map[string]*pb.Line{"": nil}, Secret: &pb.Card_Hint{}},
		`[]`:                      {Secret: (*pb.Card_Hint)(nil)},
	} {
		result, err := newEcho[*pb.Card]().call(card)
		require.NoError(t, err)
		require.Equal(t, want, pb.Describe(result))
		require.Equal(t, want, pb.Describe(newStore[*pb.Card]().put(t, card).get(t, 0)))
	}
}

func TestResultThatCannotBeEncodedLeavesTheCommandExecuted(t *testing.T) {
	cyclic := &pb.Tree{Name: strings.Repeat("x", 1000)}
	cyclic.Children = []*pb.Tree{cyclic, cyclic}
	for cause, result := range map[string]*pb.Tree{
		".1: a string is not valid UTF-8": {Children: []*pb.Tree{{Name: "\xff"}}},
		"the value contains itself":       cyclic,
	} {
		e := newEcho[*pb.Tree]()
		if result != cyclic {
			require.NoError(t, e.activate(e.Schema())) // Only level 2 loses this result.
		}
		e.replace = func(*pb.Tree) *pb.Tree { return result }
		before := e.StateHash()
		_, err := e.call(nil)
		require.ErrorContains(t, err, "the command was executed, but its result cannot be encoded")
		require.False(t, errors.As(err, new(*oarlock.Refused)))
		require.NotEqual(t, before, e.StateHash())
		require.Equal(t, "\x92\xa0\xc7\x00\x01", string(e.execute(bin(""))))
		require.Len(t, e.Inspect().CallProblems, 1)
		require.Contains(t, e.Inspect().CallProblems[0], cause)

		if result == cyclic {
			_, err = e.query.Ask(t.Context(), e.server, nil)
			require.ErrorContains(t, err, cause)
		}
		_, err = e.call(result)
		require.ErrorContains(t, err, "the command cannot be encoded")
	}
}

func TestUnknownFieldsReachTheLeaderButNoResultOrRow(t *testing.T) {
	proxy := new(emptypb.Empty)
	proxy.ProtoReflect().SetUnknown([]byte("\x0a\x01a"))
	lacking, knowing := newEcho[*emptypb.Empty](), newEcho[*pb.Line]()
	_, err := lacking.call(proxy)
	require.ErrorIs(t, err, errRejected)
	_, err = lacking.query.Ask(t.Context(), lacking.server, proxy)
	require.ErrorContains(t, err, "has no field 1 in this server's program")
	_, err = lacking.model.Propose(t.Context(), knowing.server, proxy)
	require.NoError(t, err)
	require.Equal(t, "a", knowing.received.GetText())

	lacking.replace = func(*emptypb.Empty) *emptypb.Empty { return proxy }
	require.Empty(t, wireOf(t, lacking.execute(bin(""))))
	require.Contains(t, newStore[*emptypb.Empty]().tryPut(t, proxy), "state.Rows[].1 is an unknown field")

	extended := new(pb.Legacy)
	proto.SetExtension(extended, pb.E_Extra, int32(1))
	_, err = newEcho[*pb.Legacy]().call(extended)
	require.ErrorContains(t, err, "has the extension oarlock.test.extra")
	atLevel2 := newStore[*pb.Legacy]()
	require.NoError(t, atLevel2.activate(atLevel2.Schema()))
	require.False(t, proto.HasExtension(atLevel2.put(t, extended).get(t, 0), pb.E_Extra))
}

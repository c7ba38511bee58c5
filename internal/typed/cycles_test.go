package typed

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// knot can refer to itself in every way that a type can.
type knot struct {
	*Strand
	Next, Other *knot
	List        []knot
	Table       map[int]knot
}

// Strand is exported, so that the fields of an embedded pointer to it are encoded.
type Strand struct{ Inner knot }

func encodeKnot(t *testing.T, k *knot) ([]byte, error) {
	c, err := NewCodec(reflect.ValueOf(map[int]int{}), reflect.TypeFor[knot](), reflect.TypeFor[int]())
	require.NoError(t, err)
	return c.Encode(Unnamed, k)
}

func TestArgumentWithACycleIsRefusedEarly(t *testing.T) {
	for name, tie := range map[string]func(*knot){
		"a pointer":    func(k *knot) { k.Next = k },
		"two pointers": func(k *knot) { k.Next = &knot{Next: &knot{}, Other: k} },
		"a slice": func(k *knot) {
			k.List = make([]knot, 1)
			k.List[0] = *k
		},
		"a map": func(k *knot) {
			k.Table = map[int]knot{}
			k.Table[0] = *k
		},
		"an embedded pointer": func(k *knot) {
			k.Strand = new(Strand)
			k.Inner = *k
		},
	} {
		t.Run(name, func(t *testing.T) {
			var k knot
			tie(&k)
			written, err := encodeKnot(t, &k)
			require.ErrorIs(t, err, errCycle)
			require.Less(t, len(written), 1000)
		})
	}
}

func TestDeepArgumentMayShareValuesThatDoNotContainThemselves(t *testing.T) {
	build := func(leaf func() *knot) *knot {
		k := leaf()
		for range 2 * cycleCheckDepth {
			k = &knot{Next: k, Other: leaf(), List: []knot{*leaf(), *leaf()}, Table: map[int]knot{1: *leaf(), 2: *leaf()}}
		}
		return k
	}
	fresh := func() *knot { return &knot{Next: &knot{}, List: []knot{{}}, Table: map[int]knot{0: {}}} }
	want, err := encodeKnot(t, build(fresh))
	require.NoError(t, err)
	shared := fresh()
	got, err := encodeKnot(t, build(func() *knot { return shared }))
	require.NoError(t, err)
	require.Equal(t, want, got)
}

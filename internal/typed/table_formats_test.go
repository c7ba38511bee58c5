package typed

import (
	"fmt"
	"maps"
	"math"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/oarlock/oarlock/test/messages/pb"
)

// The golden file depends on each random choice in this file, and in pb.Fill. Release 0.10.0 has written it.

type (
	// Audit is exported, so that a struct can embed it.
	Audit struct {
		By    string
		Marks map[int8]bool
	}
	auditedRow struct {
		Audit
		Count uint16
	}
	smallEnum int8
)

var rowLeaves = []reflect.Type{
	reflect.TypeFor[bool](), reflect.TypeFor[int](), reflect.TypeFor[smallEnum](), reflect.TypeFor[int32](), reflect.TypeFor[int64](),
	reflect.TypeFor[uint](), reflect.TypeFor[uint16](), reflect.TypeFor[uint64](), reflect.TypeFor[float32](), reflect.TypeFor[float64](),
	stringType, stringType, reflect.TypeFor[[]byte](), reflect.TypeFor[[3]byte](), timeType, addressType, reflect.TypeFor[uuid](),
	reflect.TypeFor[*big.Int](), reflect.TypeFor[auditedRow](), reflect.TypeFor[*pb.Kinds](), reflect.TypeFor[*pb.Card](),
	reflect.TypeFor[*pb.Legacy](), reflect.TypeFor[*pb.NarrowCard](),
}

func oneOf[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func randomRowType(r *rand.Rand, leaves []reflect.Type, depth int) reflect.Type {
	if depth == 0 {
		return oneOf(r, leaves...)
	}
	inner := func() reflect.Type { return randomRowType(r, leaves, r.IntN(depth)) }
	switch r.IntN(8) {
	case 0:
		return reflect.PointerTo(inner())
	case 1:
		return reflect.SliceOf(inner())
	case 2:
		return reflect.ArrayOf(2, inner())
	case 3:
		key := oneOf(r, stringType, reflect.TypeFor[int32](), reflect.TypeFor[uuid](), reflect.TypeFor[struct{ A, B uint16 }]())
		return reflect.MapOf(key, inner())
	}
	fields := make([]reflect.StructField, oneOf(r, 1, 2, 4, 17))
	for i := range fields {
		fields[i] = reflect.StructField{Name: fmt.Sprint("F", i), Type: inner()}
	}
	return reflect.StructOf(fields)
}

// fillRow gives the zero value v random content. It leaves some parts zero.
func fillRow(r *rand.Rand, v reflect.Value, depth int) {
	if r.IntN(5) == 0 || depth == 0 {
		return
	}
	bits := oneOf(r, 1, 127, 128, 1<<31, math.MaxUint64, r.Uint64())
	switch _, isMessage := v.Interface().(proto.Message); {
	case isMessage:
		v.Set(reflect.New(v.Type().Elem()))
		pb.Fill(r, v.Interface().(proto.Message), 3)
	case v.Type() == timeType:
		v.Set(reflect.ValueOf(time.Unix(int64(int32(bits)), r.Int64N(2)).UTC()))
	case v.Type() == addressType:
		v.Set(reflect.ValueOf(netip.AddrFrom4([4]byte{byte(bits)})))
	case v.Type() == bigIntType:
		v.Set(reflect.ValueOf(big.NewInt(int64(bits))).Elem())
	case v.CanInt():
		v.SetInt(int64(bits))
	case v.CanUint():
		v.SetUint(bits)
	case v.CanFloat():
		v.SetFloat(oneOf(r, math.Copysign(0, -1), 1.5, math.Inf(1)))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString(oneOf(r, "a", "b\x00", strings.Repeat("é", r.IntN(150))))
	default:
		fillParts(r, v, depth-1)
	}
}

func fillParts(r *rand.Rand, v reflect.Value, depth int) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillRow(r, v.Elem(), depth)
	case reflect.Struct:
		for i := range v.NumField() {
			fillRow(r, v.Field(i), depth)
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for range r.IntN(3) {
			v.SetMapIndex(randomRowValue(r, v.Type().Key(), depth), randomRowValue(r, v.Type().Elem(), depth))
		}
	case reflect.Slice:
		length := r.IntN(3)
		v.Set(reflect.MakeSlice(v.Type(), length, length))
		fallthrough
	default:
		for i := range v.Len() {
			fillRow(r, v.Index(i), depth)
		}
	}
}

func randomRowValue(r *rand.Rand, t reflect.Type, depth int) reflect.Value {
	v := reflect.New(t).Elem()
	fillRow(r, v, depth)
	return v
}

// randomTable returns a table with strings as keys, and its items. Some fields of its rows may be inactive.
func randomTable(r *rand.Rand, row reflect.Type) (*table, []string) {
	signature, own := reflect.FuncOf([]reflect.Type{stringType}, []reflect.Type{row}, false), reflect.TypeFor[table]().PkgPath()
	t := newLoneTable(reflect.StructOf([]reflect.StructField{
		{Name: "types", PkgPath: own, Type: reflect.ArrayOf(0, signature)}, {Name: "handle", PkgPath: own, Type: handleType},
	}), nil)
	items, inactiveShare := slices.Sorted(maps.Keys(t.set.numbering.columns)), oneOf(r, 0, 0.2)
	t.set.activate(slices.DeleteFunc(slices.Clone(items), func(item string) bool { return r.Float64() < inactiveShare && item != t.item() }))
	return t, items
}

// describeRandomTable returns the items, bytes, sums and notes of a table with random rows.
func describeRandomTable(r *rand.Rand) string {
	row := randomRowType(r, rowLeaves, 3)
	t, items := randomTable(r, row)
	text := strings.Join(items, "\n")
	for range 5 {
		t.put(randomRowValue(r, stringType, 1), randomRowValue(r, row, 9))
		text += fmt.Sprintf("\n%x", t.stored())
	}
	sums := (&State{tables: *t.set}).TableHashes()
	return fmt.Sprint(text, sums, sortedSet(t.set.discarded))
}

func TestRowsOfRandomTypesKeepTheirReleasedItemsBytesAndHashes(t *testing.T) {
	golden, err := os.ReadFile("testdata/random_rows.golden")
	require.NoError(t, err)
	hashes := strings.Fields(string(golden))
	require.Len(t, hashes, 300)
	if testing.Short() {
		hashes = hashes[:40]
	}
	for seed, want := range hashes {
		text := describeRandomTable(rand.New(rand.NewPCG(uint64(seed), 0)))
		require.Equal(t, want, fmt.Sprintf("%016x", xxhash.Sum64String(text)), "seed %d:\n%s", seed, text)
	}
}

package typed

import (
	"reflect"
	"sync"

	"github.com/cespare/xxhash/v2"
)

// A hiddenHash is the second hash of a value, or a sum of those (design/upgrades.md#hidden-data).
type hiddenHash struct{ fields, encoding uint64 }

func (h *hiddenHash) add(other hiddenHash) {
	h.fields += other.fields
	h.encoding += other.encoding
}

func (h *hiddenHash) subtract(other hiddenHash) {
	h.fields -= other.fields
	h.encoding -= other.encoding
}

// hidesData reports whether t has a pointer or an interface at which the state hash stops.
func hidesData(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] || t == timeType || zeroEncodingOf(t) != nil {
		return false
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Interface:
		return true
	case reflect.Map, reflect.Slice, reflect.Array:
		return hidesData(t.Elem(), seen)
	}
	return hasField(t, func(f reflect.StructField) bool { return hidesData(f.Type, seen) })
}

// A hiddenHasher computes the second hash of values. Its zero value is ready.
type hiddenHasher struct {
	encoder encoder
	decoder decoder
	scalars hasher
	scalar  node // describes the current value to scalars

	// These fields describe the walk through one value.
	visits  map[reference]visit
	depth   int
	tangled bool // the value exceeds a limit
}

// A reference is a pointer, a map or a slice.
type reference struct {
	typ     reflect.Type
	address uintptr
}

type visit struct {
	count      int
	isAncestor bool
}

const (
	hiddenDepthMax  = 1000
	hiddenVisitsMax = 16 // of one reference; without a limit, a small graph could take for ever
)

// hash returns the second hash of a value that has just been decoded. A method that fails here only leaves the value
// unchecked, because this hash must not decide whether a row can be stored.
func (h *hiddenHasher) hash(n *node, v reflect.Value, place uint64) (sum hiddenHash) {
	encoding := h.encodingOf(v)
	if encoding == 0 || encoding == hiddenTypeOf(n.typ).blankEncoding() {
		return sum
	}
	sum.encoding = combine(place, encoding)
	twin := reflect.New(n.typ).Elem()
	h.decoder.reader, h.decoder.snapshot = reader{data: h.encoder.out}, true
	if h.decoder.callLibrary(n, twin) != nil {
		return sum
	}
	h.visits, h.tangled = map[reference]visit{}, false
	if fields := h.value(v, twin, false); !h.tangled {
		sum.fields = combine(place, fields)
	}
	return sum
}

// encodingOf leaves the encoding of v in the encoder, and returns its hash, or zero if the method fails.
func (h *hiddenHasher) encodingOf(v reflect.Value) uint64 {
	h.encoder.out = h.encoder.out[:0]
	if h.encoder.callLibrary(v) != nil {
		return 0
	}
	return xxhash.Sum64(h.encoder.out)
}

// value hashes v. twin is the same part of the second copy, and shows which memory the decoding method has not created.
// Behind a pointer only exported fields count, because the others are often locks, caches or random seeds.
func (h *hiddenHasher) value(v, twin reflect.Value, exportedOnly bool) uint64 {
	if h.tangled || !v.IsValid() || !twin.IsValid() || v.Type() != twin.Type() {
		return 0
	}
	switch kind := v.Kind(); kind {
	case reflect.Pointer, reflect.Map, reflect.Slice:
		return h.follow(v, twin, exportedOnly)
	case reflect.Interface:
		if v.IsNil() {
			return 0
		}
		inner := h.value(v.Elem(), twin.Elem(), true)
		if inner == 0 && v.Elem().Kind() == reflect.Pointer { // It may be shared, and nil on another server.
			return 0
		}
		return combine(xxhash.Sum64String(v.Elem().Type().String()), inner)
	case reflect.Array:
		return h.elements(v, twin, exportedOnly)
	case reflect.Struct:
		return h.fields(addressable(v), addressable(twin), exportedOnly)
	default:
		h.scalar.kind = kind
		return h.scalars.value(&h.scalar, v)
	}
}

// follow hashes what a pointer, a map or a slice refers to. It skips what both copies share: that is the server's own memory,
// which other goroutines may be changing.
func (h *hiddenHasher) follow(v, twin reflect.Value, exportedOnly bool) uint64 {
	kind := v.Kind()
	isEmptyContainer := kind != reflect.Pointer && v.Len() == 0
	if v.IsNil() || twin.IsNil() || isEmptyContainer {
		return 0
	}
	hasOwnAddress := kind == reflect.Map || v.Type().Elem().Size() > 0 // All values without a size have one address.
	at := reference{v.Type(), v.Pointer()}
	before := h.visits[at]
	if hasOwnAddress && (at.address == twin.Pointer() || before.isAncestor) {
		return 0
	}
	if hasOwnAddress && before.count == hiddenVisitsMax || h.depth == hiddenDepthMax {
		h.tangled = true
		return 0
	}
	h.visits[at] = visit{before.count + 1, true}
	h.depth++
	defer func() {
		h.depth--
		h.visits[at] = visit{before.count + 1, false}
	}()
	switch kind {
	case reflect.Pointer:
		return combine(1, h.value(v.Elem(), twin.Elem(), true))
	case reflect.Slice:
		return h.elements(v, twin, exportedOnly)
	}
	var sum uint64
	for key, value := range v.Seq2() {
		sum += combine(h.value(key, key, exportedOnly), h.value(value, twin.MapIndex(key), exportedOnly))
	}
	return sum
}

func (h *hiddenHasher) elements(v, twin reflect.Value, exportedOnly bool) (sum uint64) {
	if v.Kind() == reflect.Slice && isBytes(v.Type()) {
		return xxhash.Sum64(v.Bytes())
	}
	for i := range min(v.Len(), twin.Len()) {
		sum = combine(sum, h.value(v.Index(i), twin.Index(i), exportedOnly))
	}
	return sum
}

func (h *hiddenHasher) fields(v, twin reflect.Value, exportedOnly bool) (sum uint64) {
	if v.Type() == timeType {
		return hashTime(timeOf(v))
	}
	t := hiddenTypeOf(v.Type())
	if t.hasFixedEncoding {
		return h.encodingOf(v)
	}
	exportedOnly = exportedOnly && !t.isOpaque
	for i, f := range t.fields {
		if f.isExported || !exportedOnly {
			sum += combine(f.nameHash, h.value(unrestricted(v.Field(i)), unrestricted(twin.Field(i)), exportedOnly))
		}
	}
	return sum
}

func addressable(v reflect.Value) reflect.Value {
	if v.CanAddr() {
		return v
	}
	copied := reflect.New(v.Type()).Elem()
	copied.Set(v)
	return copied
}

// unrestricted lifts the restrictions of package reflect from an unexported field, which is addressable.
func unrestricted(field reflect.Value) reflect.Value {
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
}

// A hiddenType has what the second hash needs to know about a type. The types in an interface have no nodes.
type hiddenType struct {
	isOpaque         bool
	hasFixedEncoding bool // see zeroEncodingOf
	fields           []hiddenField
	blankEncoding    func() uint64 // the result of encodingOf for a blank value that was stored
}

type hiddenField struct {
	nameHash   uint64
	isExported bool // or embedded, because its own fields may be exported
}

var hiddenTypes sync.Map // from reflect.Type to *hiddenType

func hiddenTypeOf(t reflect.Type) *hiddenType {
	if known, ok := hiddenTypes.Load(t); ok {
		return known.(*hiddenType)
	}
	found := &hiddenType{isOpaque: isOpaque(t), hasFixedEncoding: zeroEncodingOf(t) != nil}
	found.blankEncoding = sync.OnceValue(func() uint64 {
		blank := reflect.New(t).Elem()
		makeMaps(blank)
		stored, err := roundTrip(blank)
		if err != nil {
			return 0
		}
		return new(hiddenHasher).encodingOf(stored)
	})
	if t.Kind() == reflect.Struct {
		for f := range t.Fields() {
			found.fields = append(found.fields, hiddenField{xxhash.Sum64String(f.Name), f.IsExported() || f.Anonymous})
		}
	}
	hiddenTypes.Store(t, found)
	return found
}

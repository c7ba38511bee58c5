package typed

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/internal/testcluster"
)

type device[ID any] struct {
	ID          ID
	Name, Owner string
	Seen        time.Time
	Requests    int64
	Tags        []string
}

func newDevice[ID any](i int, id func(int) ID) device[ID] {
	return device[ID]{
		ID: id(i), Name: fmt.Sprint("device number ", i), Owner: fmt.Sprint("owner-", i/10, "@example.com"),
		Seen: time.Unix(int64(i), 0).UTC(), Requests: int64(i), Tags: []string{fmt.Sprint("rack-", i%1000), fmt.Sprint("model-", i%50)},
	}
}

// deviceMap returns a state with a map of devices.
func deviceMap[ID any](t testing.TB, count int, id func(int) ID) *State {
	s := newState(t, reflect.ValueOf(map[string]device[ID]{}), stringType)
	devices := s.Modify().(map[string]device[ID])
	for i := range count {
		devices[fmt.Sprintf("device-%08d", i)] = newDevice(i, id)
	}
	return s
}

// deviceList returns a state with a slice of devices.
func deviceList[ID any](t testing.TB, count int, id func(int) ID) *State {
	s := newState(t, reflect.ValueOf(new([]device[ID])), stringType)
	devices := s.Modify().(*[]device[ID])
	for i := range count {
		*devices = append(*devices, newDevice(i, id))
	}
	return s
}

// nthAddress returns addresses of every form in turn.
func nthAddress(i int) netip.Addr {
	four := netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
	six := netip.AddrFrom16([16]byte{0xfe, 0x80, 14: byte(i >> 8), 15: byte(i)})
	return [...]netip.Addr{{}, four, netip.AddrFrom16(four.As16()), six, six.WithZone("eth0")}[i%5]
}

// uuid stands for the types of other libraries that encode themselves.
type uuid [16]byte

func nthUUID(i int) (u uuid) {
	binary.BigEndian.PutUint64(u[:], mix(uint64(i)))
	return u
}

func (u uuid) MarshalBinary() ([]byte, error) { return u[:], nil }

func (u *uuid) UnmarshalBinary(b []byte) error {
	*u = uuid(b)
	return nil
}

// written returns the bytes that a server would store.
func written(s *State, chunkBytes int) ([]byte, error) {
	snapshot, err := s.capture(chunkBytes)
	if err != nil {
		return nil, err
	}
	var data bytes.Buffer
	_, err = snapshot.WriteTo(&data)
	return data.Bytes(), err
}

// The code of 0.6.0 has computed these numbers.
func TestLargeStatesKeepTheirReleasedHashesAndBytes(t *testing.T) {
	const count = 5000
	require.Equal(t, uint64(0x93b0deef793cc697), deviceMap(t, count, nthAddress).Hash())
	require.Equal(t, uint64(0xc0799d6ae6b81634), deviceMap(t, count, nthUUID).Hash())
	data, err := written(deviceList(t, count, nthAddress), snapshotChunkBytes)
	require.NoError(t, err)
	require.Equal(t, uint64(0xbeef2610d3dc9b11), xxhash.Sum64(data))

	// The entries of a map have any order.
	data, err = written(deviceMap(t, count, nthAddress), snapshotChunkBytes)
	require.NoError(t, err)
	var sum uint64
	for entry := range slices.Chunk(childrenOf(data), 2) {
		sum += xxhash.Sum64(slices.Concat(entry...))
	}
	require.Equal(t, [2]uint64{687_243, 0x780d6567d8024c64}, [2]uint64{uint64(len(data)), sum})
}

func TestBatchesVisitEachEntryOnce(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, extra := range []int{-1, 0, 1, batchEntries - 1, batchEntries, r.IntN(1000), r.IntN(1000)} {
		_, element := randomTypes(r, r.IntN(3))
		empty := reflect.MakeMap(reflect.MapOf(stringType, element))
		s, restored := newState(t, empty, stringType), newState(t, empty, stringType)
		n, entries := s.trees.state.root, reflect.ValueOf(s.Modify())
		var want uint64
		for i := range batchedEntriesMin + extra {
			key, value := reflect.ValueOf(fmt.Sprint(i)), fill(r, reflect.New(element).Elem())
			entries.SetMapIndex(key, value)
			want += combine(hashOf(n.key, key), hashOf(n.elem, value))
		}
		require.Equal(t, want, s.Hash(), element)
		data, err := written(s, 1+r.IntN(1000))
		require.NoError(t, err, element)
		require.NoError(t, restored.Restore(data), element)
		require.Equal(t, s.Read(), restored.Read())
	}
}

func TestLargeMapInAResultIsSorted(t *testing.T) {
	result := map[string]string{}
	for i := range batchedEntriesMin + 1 {
		result[fmt.Sprintf("%05d", i)] = fmt.Sprint(i)
	}
	var want bytes.Buffer
	require.NoError(t, msgpack.NewEncoder(&want).SetSortMapKeys(true).Encode(result))
	answer, err := newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeOf(result)).EncodeAnswer(Unnamed, Refusal{}, &result)
	require.NoError(t, err)
	require.Equal(t, want.Bytes(), answer[2:])
}

// mark cannot decode some of its values, and looks at the byte after its own.
type mark uint16

func (m mark) EncodeMsgpack(e *msgpack.Encoder) error { return e.EncodeUint16(uint16(m)) }

func (m *mark) DecodeMsgpack(d *msgpack.Decoder) error {
	if *m != 0 {
		return errors.New("the variable was used before")
	}
	if err := d.Decode((*uint16)(m)); err != nil {
		return err
	}
	if *m%32 == 20 {
		return errors.New("no mark")
	}
	_, err := d.PeekCode()
	return err
}

// randomMarkedState returns a state with marks in every kind of container, between values of a random type.
func randomMarkedState(t *testing.T, r *rand.Rand) *State {
	_, data := randomTypes(r, r.IntN(3))
	marks := []any{mark(0), []mark{}, [2]mark{}, map[string]mark{}, map[mark][]mark{}}
	record := reflect.StructOf([]reflect.StructField{
		{Name: "Data", Type: data},
		{Name: "Marks", Type: reflect.TypeOf(marks[r.IntN(len(marks))])},
	})
	root := reflect.StructOf([]reflect.StructField{
		{Name: "List", Type: reflect.SliceOf(record)},
		{Name: "Table", Type: reflect.MapOf(stringType, record)},
		{Name: "End", Type: stringType},
	})
	s := newState(t, reflect.New(root), stringType)
	if r.IntN(4) == 0 {
		require.NoError(t, s.SetSchema(1, nil))
	}
	list := fill(r, reflect.ValueOf(s.Modify()).Elem()).Field(0)
	for range r.IntN(20) {
		list.Set(reflect.Append(list, fill(r, reflect.New(record).Elem())))
	}
	return s
}

func TestCheckOfASnapshotAgreesWithRestore(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	refused := map[bool]int{}
	for range 150 {
		s := randomMarkedState(t, r)
		snapshot, err := s.capture(1 + r.IntN(1+r.IntN(200)))
		require.NoError(t, err)
		c := snapshot
		data, restored := bytes.Join(c.chunks, nil), c.blank
		var stored bytes.Buffer
		size, err := c.WriteTo(&stored)
		require.Equal(t, fmt.Sprint(restored.Restore(data)), fmt.Sprint(errors.Unwrap(err)), "%x", c.chunks)
		require.EqualValues(t, stored.Len(), size)
		refused[err != nil]++
		if err != nil {
			require.Zero(t, size)
			continue
		}
		require.Equal(t, data, stored.Bytes())
		list := restored.root.Field(0)
		require.Equal(t, list.Len(), list.Cap(), "spare capacity would let the results of two appends share memory")
		whole, err := s.encodeChunks(0)
		require.NoError(t, err)
		require.NoError(t, s.Restore(whole[0]))
		require.Equal(t, s.Read(), restored.Read())

		data[r.IntN(len(data))] = byte(r.IntN(0xc6)) // The library would allocate what a longer header announces.
		c.chunks = [][]byte{data}
		require.Equal(t, fmt.Sprint(restored.Restore(data)), fmt.Sprint(c.check()), "%x", data)
	}
	require.Len(t, refused, 2)
}

func allocatedBytes(f func()) int64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int64(after.TotalAlloc - before.TotalAlloc)
}

func TestWritingASnapshotCopiesNeitherTheStateNorItsBytes(t *testing.T) {
	for _, s := range []*State{deviceMap(t, 3000, nthUUID), deviceList(t, 3000, nthUUID), deviceMap(t, 3000, nthAddress)} {
		snapshot, err := s.capture(4096)
		require.NoError(t, err)
		var size int64
		allocated := allocatedBytes(func() { size, err = snapshot.WriteTo(io.Discard) })
		require.NoError(t, err)
		require.Less(t, allocated, size)
	}
}

// fullDisk fails once it has no room left.
type fullDisk struct{ room int }

func (d *fullDisk) Write(b []byte) (int, error) {
	n := min(len(b), d.room)
	d.room -= n
	if n < len(b) {
		return n, io.ErrShortWrite
	}
	return n, nil
}

func TestSnapshotReportsAFailedWrite(t *testing.T) {
	snapshot, err := deviceList(t, 10, nthUUID).capture(1)
	require.NoError(t, err)
	size, err := snapshot.WriteTo(&fullDisk{room: 500})
	require.ErrorIs(t, err, io.ErrShortWrite)
	require.EqualValues(t, 500, size)
}

// forgetAddressFunctions removes the functions that a test has registered for netip.Addr. The library can unregister only
// an extension.
func forgetAddressFunctions() {
	msgpack.RegisterExtEncoder(1, netip.Addr{}, nil)
	msgpack.RegisterExtDecoder(1, netip.Addr{}, nil)
	msgpack.UnregisterExt(1)
}

func TestAddressesAreEncodedAsTheLibraryWouldEncodeThem(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for name, change := range map[string]func(netip.Addr) netip.Addr{
		"no encoder":          nil,
		"the same bytes":      func(a netip.Addr) netip.Addr { return a },
		"without zones":       func(a netip.Addr) netip.Addr { return a.WithZone("") },
		"without 4-in-6 form": netip.Addr.Unmap,
	} {
		t.Run(name, func(t *testing.T) {
			s := newState(t, reflect.ValueOf(new([]netip.Addr)), stringType)
			addresses := s.Modify().(*[]netip.Addr)
			for i := range 300 { // Long zones need a longer header.
				*addresses = append(*addresses, nthAddress(r.IntN(1<<24)), netip.IPv6Loopback().WithZone(fmt.Sprintf("%0*d", i, i)))
			}
			if change != nil {
				t.Cleanup(forgetAddressFunctions)
				msgpack.Register(netip.Addr{}, func(e *msgpack.Encoder, v reflect.Value) error {
					b, err := change(v.Interface().(netip.Addr)).MarshalBinary()
					return errors.Join(err, e.EncodeBytes(b))
				}, nil)
			}
			want, err := msgpack.Marshal(addresses)
			require.NoError(t, err)
			got, err := written(s, 1+r.IntN(1000))
			require.NoError(t, err)
			require.Equal(t, want, got)
			require.Equal(t, hashOf(s.trees.state.root, s.root), s.Hash())
			require.Equal(t, change == nil || name == "the same bytes", s.trees.state.addressesArePlain())
		})
	}
}

func TestSnapshotFailsIfARegisteredDecoderRejectsAnAddress(t *testing.T) {
	s := deviceList(t, 1, nthAddress)
	t.Cleanup(forgetAddressFunctions)
	msgpack.Register(netip.Addr{}, nil, func(*msgpack.Decoder, reflect.Value) error { return errors.New("no address") })
	_, err := written(s, snapshotChunkBytes)
	require.ErrorContains(t, err, "no server could restore the state: state[].ID: no address")
}

// BenchmarkMillionRecords measures a hash, the capture of a snapshot and an activation, which block commands, and a whole
// snapshot, which includes the check in the background.
func BenchmarkMillionRecords(b *testing.B) {
	const count = 1_000_000
	b.Run("address", func(b *testing.B) { benchmarkWalks(b, deviceMap(b, count, nthAddress)) })
	b.Run("uuid", func(b *testing.B) { benchmarkWalks(b, deviceMap(b, count, nthUUID)) })
	b.Run("activation", func(b *testing.B) { benchmarkActivation(b, count) })
}

// benchmarkActivation measures what each replica does at the entry that activates a new field of the records.
func benchmarkActivation(b *testing.B, count int) {
	s := deviceMap(b, count, nthAddress)
	next := s.items
	before := slices.DeleteFunc(slices.Clone(next), func(item string) bool { return strings.Contains(item, "Requests") })
	require.NoError(b, s.SetSchema(2, before))
	require.NoError(b, s.reload())
	for b.Loop() {
		b.StopTimer()
		require.NoError(b, s.SetSchema(2, before))
		debug.FreeOSMemory() // A server has no spare memory of that size.
		b.StartTimer()
		require.NoError(b, s.ChangeSchema(next))
	}
}

func benchmarkWalks(b *testing.B, s *State) {
	b.Run("hash", func(b *testing.B) {
		for b.Loop() {
			s.Hash()
		}
	})
	b.Run("capture", func(b *testing.B) {
		for b.Loop() {
			_, err := s.Capture()
			require.NoError(b, err)
		}
	})
	b.Run("capture and write", func(b *testing.B) {
		for b.Loop() {
			snapshot, err := s.Capture()
			require.NoError(b, err)
			_, err = snapshot.WriteTo(io.Discard)
			require.NoError(b, err)
		}
	})
}

// selfDecoding has a decoding method, but is encoded field by field.
type selfDecoding struct{ Rows []string }

func (s *selfDecoding) DecodeMsgpack(d *msgpack.Decoder) error {
	type plain selfDecoding
	return d.Decode((*plain)(s))
}

type tenOf[T any] struct{ A, B, C, D, E, F, G, H, I, J T }

func TestStateWithTooManyPathsForASchemaWritesLargeValuesThatDecodeThemselves(t *testing.T) {
	type state struct {
		Large selfDecoding
		Wide  tenOf[tenOf[tenOf[tenOf[bool]]]]
	}
	s := newState(t, reflect.ValueOf(&state{}), stringType)
	require.NoError(t, s.SetSchema(1, nil))
	s.Modify().(*state).Large.Rows = slices.Repeat([]string{"row"}, 1000)
	data, err := written(s, 100)
	require.NoError(t, err)
	require.NoError(t, s.Restore(data))
	require.Len(t, s.Read().(*state).Large.Rows, 1000)
}

package statetext

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// pythonExample is written by bindings/python/tests/test_state_text.py, which also checks generated classes.
func pythonExample(t *testing.T) []byte {
	state, err := os.ReadFile("testdata/python.state")
	require.NoError(t, err)
	return state
}

func goExample(t *testing.T) []byte {
	r := newReplica(t, rows.Memory{})
	r.write(t, func(s *shop) { fillShop(generator{choose: func(count int) int { return count - 1 }}, s) })
	return snapshotOf(t, r.machine)
}

func storeOf(t *testing.T, all ...items.Item) []byte {
	var out bytes.Buffer
	_, err := items.WriteSnapshot(&out, len(all), slices.Values(all))
	require.NoError(t, err)
	return out.Bytes()
}

func examples(t *testing.T) [][]byte {
	return [][]byte{goExample(t), pythonExample(t), storeOf(t, items.Item{Key: []byte("a")}, items.Item{Key: []byte("b"), Due: 1})}
}

func TestLevelOfAWrappedModelIsNotInItsText(t *testing.T) {
	for _, state := range [][]byte{goExample(t), []byte("\x81\xa1N\x01")} {
		state = bytes.TrimPrefix(state, []byte(goLevelMark+"\x03"))
		want, err := textOf(state)
		require.NoError(t, err)
		text, err := textOf(append([]byte(goLevelMark+"\x03"), state...))
		require.NoError(t, err)
		require.Equal(t, want, text)
	}
}

func TestPythonExampleKeepsItsText(t *testing.T) {
	want, err := os.ReadFile("testdata/python.txt")
	require.NoError(t, err)
	text, err := textOf(pythonExample(t))
	require.NoError(t, err)
	require.Equal(t, string(want), text)
}

// C's store is a pebblestate.Machine.
func TestStoreHasALineForEachKey(t *testing.T) {
	store, err := pebblestate.Open("/store", pebblestate.Options{
		FS: vfs.NewMem(), Share: 1000,
		Apply: func(*pebblestate.Tx, statemachine.Entry) []byte { return nil },
		Query: func(*pebblestate.View, []byte) ([]byte, error) { return nil, nil },
	})
	require.NoError(t, err)
	defer store.Close()
	text, err := textOf(snapshotOf(t, store))
	require.NoError(t, err)
	require.Equal(t, "state = {}\n", text)

	require.NoError(t, store.Restore(bytes.NewReader(storeOf(t,
		items.Item{Key: []byte("\x00\n"), Value: []byte("\xff")}, items.Item{Key: []byte("lease"), Due: 1e18}))))
	text, err = textOf(snapshotOf(t, store))
	require.NoError(t, err)
	require.Equal(t, `state["\x00\n"] = "\xff"
state["lease"] = "", due at 1000000000000000000
`, text)
}

func TestEveryTruncationAndEveryChangedByteIsAnError(t *testing.T) {
	slowtest.Mark(t)
	for _, state := range examples(t) {
		require.False(t, isMessagePack(t, state))
		damaged := [][]byte{append(slices.Clone(state), 0)}
		for at := range state {
			changed := slices.Clone(state)
			changed[at] ^= 1 << (at % 8)
			damaged = append(damaged, changed, state[:at])
		}
		for _, other := range damaged {
			if !isMessagePack(t, other) { // The first byte of a store is the number 1.
				require.Error(t, Write(io.Discard, opened(other), nil), "%q", other)
			}
		}
	}
}

func TestTablesOfANewerReleaseAreAnErrorWithAdvice(t *testing.T) {
	for mark, state := range map[string][]byte{goMark: goExample(t), pythonMark: pythonExample(t)} {
		state[len(mark)]++
		require.ErrorContains(t, Write(io.Discard, opened(state), nil), "have format 2; use a newer release")
	}
}

// mangle sometimes changes, removes or inserts a few bytes.
func mangle(random *rand.Rand, data []byte) []byte {
	data = slices.Clone(data)
	for len(data) > 0 && random.IntN(3) == 0 {
		const special = "\x00\x01\x7f\x80\x81\x90\x91\x92\xc0\xc1\xc6\xc9\xdd\xdf\xf5\xf6\xff[]{}. "
		other := []byte{special[random.IntN(len(special))], byte(random.Uint32())}[random.IntN(2)]
		switch at := random.IntN(len(data)); random.IntN(8) {
		case 0:
			data = data[:at]
		case 1:
			data = slices.Insert(data, at, other)
		case 2:
			data = slices.Delete(data, at, at+1)
		default:
			data[at] = other
		}
	}
	return data
}

func readAll(t *testing.T, from io.Reader) []byte {
	data, err := io.ReadAll(from)
	require.NoError(t, err)
	return data
}

// editGo returns a snapshot with other contents and correct checksums.
func editGo(t *testing.T, state []byte, edit func([]byte) []byte) []byte {
	headReader, rowsReader, err := splitGoState(opened(state))
	require.NoError(t, err)
	head := edit(readAll(t, headReader))
	out := append(binary.BigEndian.AppendUint64([]byte(goMark+"\x01"), uint64(len(head))), head...)
	out = binary.BigEndian.AppendUint32(out, crc32.Checksum(out, crc32.MakeTable(crc32.Castagnoli)))
	var all []items.Item
	require.NoError(t, items.ReadSnapshot(rowsReader, itemLimits, func(it items.Item) error {
		all = append(all, items.Item{Key: edit(it.Key), Value: edit(it.Value)})
		return nil
	}))
	return append(out, storeOf(t, all...)...)
}

// editPython is like editGo.
func editPython(t *testing.T, state []byte, edit func([]byte) []byte) []byte {
	out := []byte(pythonMark + "\x01")
	for from := bytes.NewReader(state[len(out):]); from.Len() > 0; {
		for frame := range slices.Chunk(edit(readAll(t, &section{from: from})), 1000) {
			out = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(out, uint32(len(frame))), crc32.ChecksumIEEE(frame))
			out = append(out, frame...)
		}
		out = append(out, make([]byte, 8)...)
	}
	return out
}

func TestNonsenseWithCorrectChecksumsCausesNoPanic(t *testing.T) {
	slowtest.Mark(t)
	random := newRandom(testcluster.Seed(t), 0)
	edit := func(data []byte) []byte { return mangle(random, data) }
	goState, pythonState, outcomes := goExample(t), pythonExample(t), map[[2]bool]int{}
	for range 3000 {
		for i, state := range [][]byte{editGo(t, goState, edit), editPython(t, pythonState, edit)} {
			err := Write(io.Discard, opened(state), nil)
			require.NotErrorIs(t, err, ErrOtherFormat)
			outcomes[[2]bool{i == 0, err == nil}]++
		}
	}
	require.Len(t, outcomes, 4, "in each language, some edits are harmless and some are not")
}

func TestEndlessNestingInARowIsAnError(t *testing.T) {
	w := newRowWriter()
	require.ErrorIs(t, w.writeRow(io.Discard, "", nil, bytes.Repeat([]byte{0x91}, 1<<20), w.untyped), errTooDeep)
}

type writerFunc func([]byte) error

func (f writerFunc) Write(line []byte) (int, error) { return len(line), f(line) }

func TestFailedWriteOfAnyLineIsReported(t *testing.T) {
	for _, state := range append(examples(t), []byte{0x92, 1, 2}) {
		text, err := textOf(state)
		require.NoError(t, err)
		for failing := range strings.Count(text, "\n") {
			line := -1
			err := Write(writerFunc(func([]byte) error {
				line++
				if line == failing {
					return &os.PathError{Op: "write", Path: "a.txt", Err: syscall.ENOSPC}
				}
				return nil
			}), opened(state), nil)
			require.EqualError(t, err, "write a.txt: "+syscall.ENOSPC.Error())
		}
	}
}

func TestMemoryDoesNotGrowWithTheNumberOfRows(t *testing.T) {
	slowtest.Mark(t)
	const count = 4096
	value := strings.Repeat("x", 2000)
	r := newReplica(t, rows.Memory{})
	var all []items.Item
	var records []byte
	for i := range count {
		key := fmt.Sprintf("%04d", i)
		r.write(t, func(s *shop) { s.Names.Put(key, []string{value}) })
		all = append(all, items.Item{Key: []byte(key), Value: []byte(value)})
		records = append(records, "\xf6"+key+"\x00\x01\xda\x07\xd0"+value...)
	}
	head := "\x81\xa7state.T\x94\x92\xb2state.T table[str]\xadstate.T[] str\x80\xcd\x10\x00\x00"
	sections := [][]byte{[]byte(head), {0x80}, records}
	python := editPython(t, append([]byte(pythonMark+"\x01"), make([]byte, 8*len(sections))...), func([]byte) (next []byte) {
		next, sections = sections[0], sections[1:]
		return next
	})
	liveBytes := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	for _, state := range [][]byte{snapshotOf(t, r.machine), python, storeOf(t, all...)} {
		before, lines := liveBytes(), 0
		require.NoError(t, Write(writerFunc(func([]byte) error {
			lines++
			if lines%1000 == 0 {
				require.Less(t, liveBytes()-before, len(state)/8)
			}
			return nil
		}), opened(state), nil))
		require.GreaterOrEqual(t, lines, count)
	}
	runtime.KeepAlive([]any{all, records, python}) // Freeing these would hide growth.
}

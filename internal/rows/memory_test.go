package rows

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A treeModel is a tree beside a map with the same rows.
type treeModel struct {
	t       *testing.T
	r       *rand.Rand
	tree    *memoryTree
	want    map[string]string
	prefix  string
	keys    int
	rowBits int
}

func (m *treeModel) randomKey() string {
	return fmt.Sprint(m.prefix, m.r.IntN(m.keys)) + []string{"", "", "", "\x00", "\x00\x00", "\xff\xff\xff\xff\xff"}[m.r.IntN(6)]
}

func (m *treeModel) randomRow() string {
	return strings.Repeat(string(rune('a'+m.r.IntN(26))), m.r.IntN(1<<m.r.IntN(m.rowBits+1)))
}

// write sets a row, or deletes it. It often reads a row first, as a command does.
func (m *treeModel) write(key string, deletes bool) {
	if read := []string{key, m.randomKey(), ""}[m.r.IntN(3)]; read != "" {
		row, found := m.tree.Get([]byte(read))
		if want, exists := m.want[read]; found != exists || string(row) != want {
			m.t.Fatalf("Get returns a wrong row for %.30q", read)
		}
	}
	if deletes {
		delete(m.want, key)
		m.tree.Delete([]byte(key))
		return
	}
	m.want[key] = m.randomRow()
	m.tree.Set([]byte(key), []byte(m.want[key]))
}

func (m *treeModel) requireSpans(tree Tree, want map[string]string) {
	sorted := slices.Sorted(maps.Keys(want))
	for i := range 6 {
		span := Span{Backward: i%2 == 0}
		if i >= 2 {
			span.From, span.To = []byte(m.randomKey()), []byte(m.randomKey())
		}
		keys := slices.DeleteFunc(slices.Clone(sorted), func(key string) bool {
			return key < string(span.From) || span.To != nil && key >= string(span.To)
		})
		if span.Backward {
			slices.Reverse(keys)
		}
		for key, row := range tree.Range(span) {
			if found, _ := tree.Get(key); len(keys) == 0 || string(key) != keys[0] || string(row) != want[keys[0]] || !bytes.Equal(found, row) {
				m.t.Fatalf("a loop yields a wrong row for %.30q", key)
			}
			keys = keys[1:]
		}
		require.Zero(m.t, len(keys), "a loop lacks rows")
	}
}

// requireDensePages fails if the pages take much more memory than their records.
func (m *treeModel) requireDensePages() {
	capacity, length := 0, 0
	m.tree.pages.Scan(func(s slot) bool {
		require.False(m.t, s.page.isFull())
		capacity, length = capacity+cap(s.page.data), length+len(s.page.data)
		return true
	})
	require.LessOrEqual(m.t, m.tree.pages.Len(), 2+len(m.want)/8+length/(pageBytesMax/8))
	require.LessOrEqual(m.t, capacity, 2*length+2*pageBytesMax+16*m.tree.pages.Len())
}

// round makes writes of which a share are deletes. Those come in the order of present.
func (m *treeModel) round(present []string, deletePercent int) {
	var moment Moment
	frozen, past := m.tree.Freeze(&moment), maps.Clone(m.want)
	for i := range m.keys {
		if i == m.keys/2 {
			m.requireSpans(frozen, past)
			moment.Close()
		}
		if m.r.IntN(100) >= deletePercent {
			m.write(m.randomKey(), false)
			continue
		}
		for _, key := range present[:min(len(present), 2)] {
			m.write(key, m.r.IntN(40) > 0)
			present = present[1:]
		}
	}
	m.requireSpans(m.tree, m.want)
	m.requireDensePages()
}

func TestPagesSplitJoinAndStayFrozen(t *testing.T) { checkPages(t, 1) }

func FuzzPages(f *testing.F) { f.Fuzz(checkPages) }

func checkPages(t *testing.T, seed uint64) {
	for name, m := range map[string]treeModel{
		"index": {keys: 3000}, "rows": {prefix: "a/long/common/prefix/", keys: 1500, rowBits: 9},
		"large rows": {prefix: "\x00", keys: 400, rowBits: 13}, "long keys": {prefix: strings.Repeat("k", 600), keys: 300, rowBits: 3},
	} {
		t.Run(name, func(t *testing.T) {
			m.t, m.r, m.tree, m.want = t, rand.New(rand.NewPCG(seed, 0)), Memory{}.NewTree().(*memoryTree), map[string]string{}
			for i := range m.keys { // These are two sorted runs.
				key := fmt.Sprintf("%s%04d", m.prefix, 2*i%m.keys+2*i/m.keys)
				m.want[key] = m.randomRow()
				require.NoError(t, m.tree.Load([]byte(key), []byte(m.want[key])))
			}
			for round, deletePercent := range []int{10, 100, 0, 100, 10, 100, 50, 100} {
				present := slices.Sorted(maps.Keys(m.want))
				switch round / 2 {
				case 0: // A queue deletes in this order.
				case 1:
					slices.Reverse(present)
				default:
					m.r.Shuffle(len(present), func(i, j int) { present[i], present[j] = present[j], present[i] })
				}
				m.round(present, deletePercent)
			}
		})
	}
}

func TestWritesBesideALargeRowDoNotCopyIt(t *testing.T) {
	tree := Memory{}.NewTree()
	tree.Set([]byte("5"), make([]byte, pageBytesMax))
	before, _ := tree.Get([]byte("5"))
	for i := range 3 * recordsMax {
		var moment Moment
		tree.Freeze(&moment)
		tree.Set(fmt.Append(nil, i%10, "/", i), []byte("small"))
		moment.Close()
	}
	after, _ := tree.Get([]byte("5"))
	require.Same(t, &before[0], &after[0])
}

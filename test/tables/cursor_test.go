package tables

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
)

type (
	sale struct{ Price, Time int64 }

	till struct{ Open, Paid oarlock.Table[string, sale] }
	// editedTill renames a table. It declares the indexes in other places, in another order, and after a new one.
	editedTill struct {
		Paid    oarlock.Table[string, sale]
		Pending oarlock.Table[string, sale] `oarlock:"was=Open"`
	}

	saleIndex = oarlock.Index[int64, string, sale]
	// saleLists is what both programs have.
	saleLists struct {
		tables  [2]*oarlock.Table[string, sale]
		indexes [2]*saleIndex
	}
)

var (
	salesByPrice = oarlock.NewIndex(func(_ string, s sale) []int64 { return []int64{s.Price} })
	salesByTime  = oarlock.NewIndex(func(_ string, s sale) []int64 { return []int64{s.Time} })

	editedByPrice = indexOfSales(func(s sale) int64 { return s.Price })
	editedByTime  = indexOfSales(func(s sale) int64 { return s.Time })
	editedByDebt  = indexOfSales(func(s sale) int64 { return -1 - s.Price })
)

// indexOfSales declares several indexes in one place.
func indexOfSales(key func(sale) int64) *saleIndex {
	return oarlock.NewIndex(func(_ string, s sale) []int64 { return []int64{key(s)} })
}

func (s *till) keepIndexes() {
	s.Open, s.Paid = oarlock.Indexed(salesByPrice, salesByTime), oarlock.Indexed(salesByPrice, salesByTime)
}

func (s *editedTill) keepIndexes() {
	s.Pending = oarlock.Indexed(editedByDebt, editedByTime, editedByPrice)
	s.Paid = oarlock.Indexed(editedByDebt, editedByTime, editedByPrice)
}

// newTills returns both programs at a level. Their tables have 20 sales with the times from firstTime on.
func newTills(t *testing.T, level uint64, firstTime int64) (tills [2]*machine[saleLists]) {
	tills[0] = newMachineWith(func(s *till) saleLists {
		return saleLists{[2]*oarlock.Table[string, sale]{&s.Open, &s.Paid}, [2]*saleIndex{salesByPrice, salesByTime}}
	}, indexedProgram)
	tills[1] = newMachineWith(func(s *editedTill) saleLists {
		return saleLists{[2]*oarlock.Table[string, sale]{&s.Pending, &s.Paid}, [2]*saleIndex{editedByPrice, editedByTime}}
	}, indexedProgram)
	for _, m := range tills {
		m.level = level
		m.start(t, rows.Memory{}, m.Schema())
		require.NoError(t, m.write(func(s saleLists) {
			for i := range int64(20) {
				s.tables[0].Put(string(rune('a'+i)), sale{i * 7 % 20, firstTime + i*7%20})
				s.tables[1].Put(string(rune('a'+i)), sale{i * 7 % 20, firstTime + i*7%20})
			}
		}))
	}
	return tills
}

type saleList struct {
	table, index int // an index of -1 selects the table's own order
	isBackward   bool
}

// page calls Page through use, which is a machine's read or write.
func (l saleList) page(t *testing.T, use func(func(saleLists)) error, cursor string, size int) (page oarlock.Page[string, sale], err error) {
	require.NoError(t, use(func(s saleLists) {
		switch table := s.tables[l.table]; {
		case l.index < 0 && l.isBackward:
			page, err = table.Page(table.Backward(), cursor, size)
		case l.index < 0:
			page, err = table.Page(nil, cursor, size)
		case l.isBackward:
			page, err = table.Page(s.indexes[l.index].Of(table).Backward(), cursor, size)
		default:
			page, err = table.Page(s.indexes[l.index].Of(table), cursor, size)
		}
	}))
	return page, err
}

func (l saleList) cursor(t *testing.T, use func(func(saleLists)) error, size int) string {
	page, err := l.page(t, use, "", size)
	require.NoError(t, err)
	return page.Next
}

const foreignCursor = "the cursor is not from a page of this list"

func TestRandomCursorsContinueExactlyTheirOwnListInAnyProgram(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	someList := func() saleList { return saleList{r.IntN(2), r.IntN(3) - 1, r.IntN(2) == 0} }
	for range 40 {
		tills, made, size := newTills(t, 4, 1000), someList(), 1+r.IntN(18)
		from := pick(r, tills[:]...)
		cursor := made.cursor(t, pick(r, from.read, from.write), size)
		require.Equal(t, made.cursor(t, tills[0].write, size), made.cursor(t, tills[1].write, size), "commands must agree")
		whole, err := made.page(t, from.read, "", 20)
		require.NoError(t, err)
		for range 20 {
			asked, m := someList(), pick(r, tills[:]...)
			page, queryErr := asked.page(t, m.read, cursor, 20)
			_, commandErr := asked.page(t, m.write, cursor, 20)
			if asked == made {
				require.NoError(t, queryErr)
				require.Equal(t, whole.Keys[size:], page.Keys)
			} else {
				require.ErrorContains(t, queryErr, foreignCursor, "%v for %v", made, asked)
			}
			asked.index = min(asked.index, 0)
			require.Equal(t, asked == saleList{made.table, min(made.index, 0), made.isBackward}, commandErr == nil)
		}
		for _, m := range tills { // The cursor's row goes, or moves in both indexes.
			require.NoError(t, m.write(func(s saleLists) {
				s.tables[made.table].Delete(whole.Keys[size])
				if r.IntN(2) == 0 {
					s.tables[made.table].Put(whole.Keys[size], sale{500, 5000})
				}
			}))
			page, err := made.page(t, m.read, cursor, 20)
			require.NoError(t, err)
			require.Equal(t, whole.Keys[size+1:], slices.DeleteFunc(page.Keys, func(key string) bool { return key == whole.Keys[size] }))
		}
	}
}

func TestOneProgramRefusesACursorOfAnotherIndexWhateverItsRowHas(t *testing.T) {
	m := newTills(t, 4, 0)[0] // Each row has equal keys in both indexes.
	cursor := saleList{index: 0}.cursor(t, m.read, 5)
	for range 2 {
		_, err := saleList{index: 1}.page(t, m.read, cursor, 5)
		require.ErrorContains(t, err, foreignCursor)
		require.NoError(t, m.write(func(s saleLists) { s.tables[0].Clear() }))
	}
}

func TestPageRefusesACursorOfAnotherPrefixButNotOfOtherEnds(t *testing.T) {
	require.NoError(t, newTills(t, 4, 0)[0].write(func(s saleLists) {
		table := s.tables[0]
		table.Put("a2", sale{})
		first, err := table.Page(table.StartsWith("a", 1), "", 1)
		require.NoError(t, err)
		for _, other := range []string{"b", "", "a2"} {
			_, err = table.Page(table.StartsWith(other, 1), first.Next, 1)
			require.ErrorContains(t, err, foreignCursor)
		}
		first, err = table.Page(table.Below("b"), "", 1)
		require.NoError(t, err)
		page, err := table.Page(table.AtLeast("c"), first.Next, 1)
		require.NoError(t, err)
		require.Equal(t, []string{"c"}, page.Keys)
		for cut := range len(first.Next) - 1 {
			_, err = table.Page(nil, first.Next[:cut+1], 1)
			require.ErrorContains(t, err, foreignCursor)
		}
	}))
}

func TestCursorsKeepTheirFormatsAndPassTheRise(t *testing.T) {
	before, after, list := newTills(t, 3, 0)[0], newTills(t, 4, 0)[0], saleList{}
	old, marked := list.cursor(t, before.read, 1), list.cursor(t, after.write, 1)
	require.Equal(t, "C4AAAAAAAAABZAAB", old)
	require.Equal(t, "____f-xcXQQAAAAAAAAAAIAAAAAAAAABZAAB", marked)
	for _, use := range []func(func(saleLists)) error{before.read, after.read, after.write} {
		for _, cursor := range []string{old, marked} {
			page, err := list.page(t, use, cursor, 1)
			require.NoError(t, err)
			require.Equal(t, []string{"d"}, page.Keys)
		}
	}
	_, err := list.page(t, before.write, marked, 1)
	require.ErrorContains(t, err, foreignCursor, "0.11.0 refuses this command")

	require.NoError(t, before.write(func(s saleLists) { s.tables[0].Put(strings.Repeat("z", 300), sale{}) }))
	require.True(t, strings.HasPrefix(list.cursor(t, before.write, 1), "iAK"), "the varint counts 8 and 256 bytes")
}

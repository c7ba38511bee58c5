package tables

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/test/messages/pb"
)

type shelved struct {
	Shelves []int
	Text    string
	Repeats int
}

type stacks struct {
	Books oarlock.Table[string, shelved]
	Cards oarlock.Table[int, *pb.NarrowCard]
}

var byShelf = oarlock.NewIndex(func(_ string, b shelved) []int { return slices.Repeat(b.Shelves, 1+b.Repeats) })

func (s *stacks) keepIndexes() { s.Books = oarlock.Indexed(byShelf) }

type shelfEntry struct {
	shelf int
	title string
}

// A listing is a random range, with the entries that plain maps give it.
type listing struct {
	usesIndex, isBackward bool
	shelf                 int // -1 for all
}

func (l listing) page(s *stacks, cursor string, size int) (oarlock.Page[string, shelved], error) {
	if !l.usesIndex {
		if l.isBackward {
			return s.Books.Page(s.Books.Backward(), cursor, size)
		}
		return s.Books.Page(nil, cursor, size)
	}
	r := byShelf.Of(&s.Books)
	if l.shelf >= 0 {
		r = r.Prefix(l.shelf, 1)
	}
	if l.isBackward {
		r = r.Backward()
	}
	return s.Books.Page(r, cursor, size)
}

func (l listing) compare(a, b shelfEntry) int {
	if l.isBackward {
		a, b = b, a
	}
	return cmp.Or(a.shelf-b.shelf, strings.Compare(a.title, b.title))
}

func (l listing) entries(books map[string]shelved) (entries []shelfEntry) {
	for title, b := range books {
		if !l.usesIndex {
			entries = append(entries, shelfEntry{0, title})
			continue
		}
		for _, shelf := range b.Shelves {
			if l.shelf < 0 || shelf == l.shelf {
				entries = append(entries, shelfEntry{shelf, title})
			}
		}
	}
	slices.SortFunc(entries, l.compare)
	return slices.Compact(entries)
}

func TestPagesContinueAtTheirCursorWhileRowsChange(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for i, traits := range [][]trait{{indexedProgram}, nil, {indexedProgram}, nil} {
		m, books := newMachine[stacks](traits...), map[string]shelved{}
		if i < 2 {
			m.announce(t)
		}
		change := func() {
			// An index cuts some entries with long keys, and sorts those with one beginning by their hashes.
			title := strings.Repeat("t", 300*r.IntN(2)) + string(rune('a'+r.IntN(20)))
			books[title] = shelved{Shelves: []int{r.IntN(4), r.IntN(4)}, Text: string(rune('a' + r.IntN(20))), Repeats: pick(r, 0, cuttingRepeats)}
			if r.IntN(4) == 0 {
				delete(books, title)
			}
			require.NoError(t, m.write(func(s *stacks) {
				s.Books.Delete(title)
				if b, isKept := books[title]; isKept {
					s.Books.Put(title, b)
				}
			}))
		}
		for range 30 {
			l := listing{usesIndex: r.IntN(3) > 0, isBackward: r.IntN(2) == 0, shelf: r.IntN(5) - 1}
			var first *shelfEntry
			for cursor := ""; cursor != "" || first == nil; change() {
				want := slices.DeleteFunc(l.entries(books), func(e shelfEntry) bool { return first != nil && l.compare(e, *first) < 0 })
				size := 1 + r.IntN(6)
				require.NoError(t, m.read(func(s *stacks) {
					page, err := l.page(s, cursor, size)
					require.NoError(t, err)
					require.Len(t, page.Rows, min(size, len(want)))
					for i, title := range page.Keys {
						require.Equal(t, want[i].title, title)
						require.Equal(t, books[title], page.Rows[i])
					}
					cursor = page.Next
				}))
				require.Equal(t, len(want) > size, cursor != "")
				first = new(shelfEntry)
				if cursor != "" {
					first = &want[size]
				}
			}
		}
	}
}

func TestOnlyAQueryEndsItsPageByTheLimitOnResults(t *testing.T) {
	m := newMachine[stacks]()
	m.modelMachine.(apply.ResultLimiter).LimitResults(2000)
	count := func(s *stacks) (books, cards int) {
		bookPage, err := s.Books.Page(nil, "", 1000)
		require.NoError(t, err)
		cardPage, err := s.Cards.Page(nil, "", 1000)
		require.NoError(t, err)
		return len(bookPage.Rows), len(cardPage.Rows)
	}
	require.NoError(t, m.write(func(s *stacks) {
		for i := range 500 {
			s.Books.Put(string(rune('a'+i)), shelved{}) // A result has the names of the fields that this row omits.
			s.Cards.Put(i, new(pb.NarrowCard))
		}
		books, cards := count(s)
		require.Equal(t, []int{500, 500}, []int{books, cards})
	}))
	require.NoError(t, m.read(func(s *stacks) {
		books, cards := count(s)
		require.InDelta(t, 1000/len(" ab  Shelves  Text  Repeats "), books, 20)
		require.Less(t, cards, 500)
	}))
	require.NoError(t, m.write(func(s *stacks) { s.Books.Put("", shelved{Text: strings.Repeat("x", 1500)}) }))
	require.NoError(t, m.read(func(s *stacks) {
		books, _ := count(s)
		require.Equal(t, 1, books, "a page has its first row")
	}))
}

func TestPageRefusesBadArguments(t *testing.T) {
	var s, other stacks
	s.Books.Put("a", shelved{Shelves: []int{1}})
	s.Books.Put("b", shelved{Shelves: []int{1}})
	page, err := s.Books.Page(nil, "", 1)
	require.NoError(t, err)
	for _, cursor := range []string{"?", "AA", "_w", "fw", page.Next[:len(page.Next)-2], page.Next + "AAAA"} {
		_, err = s.Books.Page(nil, cursor, 1)
		require.ErrorContains(t, err, "cursor", cursor)
	}
	_, err = s.Books.Page(byShelf.Of(&s.Books), page.Next, 1)
	require.ErrorContains(t, err, "cursor")
	_, err = s.Books.Page(other.Books.Backward(), "", 1)
	require.ErrorContains(t, err, "another table")
	_, err = s.Books.Page(nil, "", 0)
	require.ErrorContains(t, err, "at least one")
}

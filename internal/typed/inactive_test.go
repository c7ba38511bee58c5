package typed

import (
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type (
	oldItem struct{ Text string }
	newItem struct {
		Text  string
		Price float64
		Tags  []string
		Links map[string]int
	}
	oldShop struct{ Shelves map[int]map[int]oldItem }
	newShop struct {
		Shelves map[int]map[int]newItem
		Owner   string
	}
)

func blankItem() newItem { return newItem{Text: "pen", Links: map[string]int{}} }

// shopInRollout returns a state whose new fields are inactive, and have their initial values.
func shopInRollout(t *testing.T) (*State, *newShop) {
	old := newState(t, reflect.ValueOf(&oldShop{}), stringType)
	s := newState(t, reflect.ValueOf(&newShop{Shelves: map[int]map[int]newItem{}, Owner: "nobody"}), stringType, old.items...)
	shop := s.Modify().(*newShop)
	for i := range 1000 {
		shop.Shelves[i] = map[int]newItem{0: blankItem()}
	}
	return s, shop
}

func TestReadCopiesNothingWhileInactiveFieldsHaveInitialValues(t *testing.T) {
	s, shop := shopInRollout(t)
	require.Same(t, shop, s.Read())
	require.Less(t, testing.AllocsPerRun(3, func() {
		s.Modify()
		s.Read()
	}), 20.0)

	s.Modify().(*newShop).Owner = "ada"
	view := s.Read().(*newShop)
	require.Equal(t, "nobody", view.Owner)
	require.Equal(t, "ada", shop.Owner)
	require.Equal(t, reflect.ValueOf(shop.Shelves).Pointer(), reflect.ValueOf(view.Shelves).Pointer())
}

func TestReadHidesEveryOtherValueAndNotesNameOnlyData(t *testing.T) {
	for _, c := range []struct {
		write func(*newItem)
		noted string
	}{
		{func(i *newItem) { i.Price = 1 }, "Price"},
		{func(i *newItem) { i.Price = math.Copysign(0, -1) }, "Price"},
		{func(i *newItem) { i.Tags = []string{""} }, "Tags"},
		{func(i *newItem) { i.Links[""] = 0 }, "Links"},
		{func(i *newItem) { i.Tags = []string{} }, ""},
		{func(i *newItem) { i.Links = nil }, ""},
	} {
		s, shop := shopInRollout(t)
		item := blankItem()
		c.write(&item)
		shop.Shelves[7][0] = item
		shown := s.Read().(*newShop).Shelves[7][0]
		require.Equal(t, blankItem(), shown)
		require.False(t, math.Signbit(shown.Price))
		require.Equal(t, item, shop.Shelves[7][0])
		s.Hash()
		if notes := s.Inspect().Notes; c.noted == "" {
			require.Empty(t, notes)
		} else {
			require.Len(t, notes, 1)
			require.Contains(t, notes[0], "written to state.Shelves[][]."+c.noted+", which is not active")
		}
	}
}

func TestDiscardedValuesAreNotedWithoutAStateCheck(t *testing.T) {
	for name, discard := range map[string]func(*State) error{
		"activation": func(s *State) error { return s.ChangeSchema(s.codec.Schema()) },
		"restore": func(s *State) error {
			if _, err := s.Capture(); err != nil {
				return err
			}
			return s.reload()
		},
	} {
		s, shop := shopInRollout(t)
		shop.Owner = "ada"
		require.NoError(t, discard(s))
		found := s.Inspect()
		require.Len(t, found.Notes, 1, name)
		require.Contains(t, found.Notes[0], "wrote to state.Owner before it was active were discarded", name)
		require.Empty(t, found.Problems, name)
		require.Empty(t, found.CallProblems, name)
	}
}

func TestNoteNamesTheOptionWhileReadsScanManyElements(t *testing.T) {
	noted := func(s *State) bool {
		s.Hash()
		require.NotContains(t, strings.Join(s.Inspect().Notes, "\n"), "ShowInactiveFields", "the server would log a warning")
		return strings.Contains(strings.Join(s.Inspect().Advice, "\n"), "Model.ShowInactiveFields")
	}
	grow := func(s *State) {
		for i := range slowScanElements {
			s.Modify().(*newShop).Shelves[0][i] = blankItem()
		}
	}
	s, _ := shopInRollout(t)
	s.Read()
	require.False(t, noted(s), "a small state")
	grow(s)
	require.True(t, noted(s))
	require.NoError(t, s.ChangeSchema(s.codec.Schema()))
	require.Empty(t, s.Inspect().Advice, "after the activation")

	s, _ = shopInRollout(t)
	grow(s)
	require.False(t, noted(s), "without a read")
	s.codec.ShowsInactive = true
	s.Read()
	require.False(t, noted(s), "with the option")
}

package statetext

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/test/messages/pb"
)

var plainBytes = regexp.MustCompile(`^[\P{Cc}\n\r\t]+$`)

// expectedJSON describes a value of the generator without its encoding.
func expectedJSON(v reflect.Value) string {
	marshal := func(value any) string {
		text, _ := json.Marshal(value)
		return string(text)
	}
	var parts []string
	switch value := v.Interface().(type) {
	case time.Time:
		if value.Year() > 9999 {
			return fmt.Sprintf(`"time(%d, %d)"`, value.Unix(), value.Nanosecond())
		}
		return marshal(value.UTC())
	case slog.Level:
		return marshal(value)
	case []byte, [2]byte:
		if text := fmt.Sprintf("%s", value); utf8.ValidString(text) && plainBytes.MatchString(text) {
			return fmt.Sprintf(`{"hex": "%x", "text": %s}`, value, quoteJSON(text))
		}
		return fmt.Sprintf(`{"hex": "%x"}`, value)
	case string:
		if !utf8.ValidString(value) {
			return fmt.Sprintf(`{"hex": "%x"}`, value)
		}
	case float64:
		if math.IsNaN(value) || math.IsInf(value, 0) {
			return marshal(fmt.Sprint(value))
		}
	}
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			return "null"
		}
		return expectedJSON(v.Elem())
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			parts = append(parts, expectedJSON(v.Index(i)))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case reflect.Struct:
		for i := range v.NumField() {
			parts = append(parts, marshal(v.Type().Field(i).Name)+": "+expectedJSON(v.Field(i)))
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			name := expectedJSON(key)
			if bytes, isBytes := key.Interface().([2]byte); isBytes {
				name = fmt.Sprintf(`{"hex": "%x"}`, bytes)
			}
			if name[0] != '"' {
				name = marshal(name)
			}
			parts = append(parts, name+": "+expectedJSON(value))
		}
	default:
		return marshal(v.Interface())
	}
	slices.Sort(parts)
	return "{" + strings.Join(parts, ", ") + "}"
}

func expectedKeyParts(v reflect.Value) (parts []string) {
	if v.Kind() != reflect.Struct || v.Type() == reflect.TypeFor[time.Time]() {
		return []string{expectedJSON(v)}
	}
	for i := range v.NumField() {
		parts = append(parts, expectedKeyParts(v.Field(i))...)
	}
	return parts
}

func readPage(t *testing.T, machine any, request wire.RowsRequest) (*Table, wire.ClientRows) {
	page, err := machine.(apply.Reporter).Rows(request)
	require.NoError(t, err)
	table, err := NewTable(&page)
	require.NoError(t, err)
	return table, page
}

// checkRandomRow stores a row, and finds it by the JSON of its key.
func checkRandomRow[K comparable, V any](t *testing.T, r *replica, g generator, name string, of func(*shop) *oarlock.Table[K, V]) {
	var key K
	var row V
	g.keyParts(reflect.ValueOf(&key).Elem())
	g.fill(reflect.ValueOf(&row).Elem(), "")
	r.write(t, func(s *shop) { of(s).Put(key, row) })
	parts := expectedKeyParts(reflect.ValueOf(key))
	wantKey := parts[0]
	if len(parts) > 1 {
		wantKey = "[" + strings.Join(parts, ",") + "]"
	}
	table, _ := readPage(t, r.machine, wire.RowsRequest{Table: name})
	encoded, isWhole, err := table.EncodeKey(wantKey)
	require.NoError(t, err)
	require.True(t, isWhole)
	table, page := readPage(t, r.machine, wire.RowsRequest{Table: name, From: encoded, To: rows.After(encoded), Limit: 2})
	require.Len(t, page.Rows, 1, wantKey)
	gotKey, err := table.KeyJSON(page.Keys[0])
	require.NoError(t, err)
	require.JSONEq(t, wantKey, gotKey)
	again, _, err := table.EncodeKey(gotKey)
	require.NoError(t, err)
	require.Equal(t, encoded, again)
	gotRow, err := table.RowJSON(page.Rows[0])
	require.NoError(t, err)
	require.JSONEq(t, expectedJSON(reflect.ValueOf(row)), gotRow)
}

func TestRandomGoRowsComeBackAsTheyWereStored(t *testing.T) {
	r, g := newReplica(t, rows.Memory{}), generator{choose: newRandom(testcluster.Seed(t), 0).IntN}
	for range 200 {
		checkRandomRow(t, r, g, "Orders", func(s *shop) *oarlock.Table[orderKey, order] { return &s.Orders })
		checkRandomRow(t, r, g, "Names", func(s *shop) *oarlock.Table[string, []string] { return &s.Names })
		checkRandomRow(t, r, g, "Counts", func(s *shop) *oarlock.Table[uint16, int] { return &s.Counts })
	}
}

func TestWrongKeyNamesWhatTheTableNeeds(t *testing.T) {
	table, _ := readPage(t, newReplica(t, rows.Memory{}).machine, wire.RowsRequest{Table: "Orders"})
	_, _, err := table.EncodeKey("a", "1", "soon")
	require.EqualError(t, err, `"soon" is not a time such as 2031-02-03T04:05:06Z, which the table has in part 3 of its keys`)
	_, _, err = table.EncodeKey(`[1, 2, 3, 4, 5, 6, 7]`, "8")
	require.EqualError(t, err, "the key has 8 parts, but the table's keys have 7")
	plain, isWhole, err := table.EncodeKey("{a}", "-1", "2031-02-03", "00ff")
	require.NoError(t, err)
	require.False(t, isWhole)
	inJSON, _, err := table.EncodeKey(`["{a}", -1, "2031-02-03T01:00:00+01:00", {"hex": "00ff"}]`)
	require.NoError(t, err)
	require.Equal(t, plain, inJSON)
}

func sampleCard() *pb.Card {
	return &pb.Card{
		Name: "ada\u009b", Age: new(int32(-3)), Lines: []*pb.Line{{}, {Done: new(true)}}, ByName: map[string]*pb.Line{"a": {Text: "x"}},
		Secret: &pb.Card_Key{Key: []byte{1}}, Ratio: 2, Codes: []uint64{1, 2}, Flags: map[int32]bool{-1: false},
	}
}

func TestRowsAndTextsHaveTheNamesOfFields(t *testing.T) {
	type renamed struct {
		Title string `oarlock:"was=Name"`
	}
	type state struct {
		Cards oarlock.Table[int, *pb.Card]
		Notes oarlock.Table[int, renamed]
	}
	machine := oarlock.ModelOf(new(state)).NewWith(func(s *state) {
		s.Cards.Put(1, sampleCard())
		s.Notes.Put(1, renamed{"a"})
	})
	for name, want := range map[string]string{
		"Notes": `{"Title": "a"}`,
		"Cards": `{"name": "ada\u009b", "age": -3, "lines": [{"text": ""}, {"text": "", "done": true}], "by_name": {"a": {"text": "x"}}, ` +
			`"key": {"hex": "01"}, "ratio": 2.0, "codes": [1, 2], "flags": {"-1": false}}`,
	} {
		table, page := readPage(t, machine, wire.RowsRequest{Table: name, Limit: 1})
		row, err := table.RowJSON(page.Rows[0])
		require.NoError(t, err)
		require.Equal(t, want, row)
	}
	text, err := textOf(snapshotOf(t, machine), machine.(statemachine.Typed).Schema()...)
	require.NoError(t, err)
	require.Contains(t, text, `state["Cards"][1] = &{"name": "ada\u009b", "age": &-3, "lines": [{}, {"done": &true}], "by_name": {"a": {"text": "x"}}, `)
}

func TestBytesInAKeyOfAMapHaveOnlyTheirDigits(t *testing.T) {
	type state struct {
		Rows oarlock.Table[int, map[[2]byte][]byte]
	}
	machine := oarlock.ModelOf(new(state)).NewWith(func(s *state) { s.Rows.Put(1, map[[2]byte][]byte{{'h', 'i'}: []byte("hi")}) })
	table, page := readPage(t, machine, wire.RowsRequest{Table: "Rows", Limit: 1})
	row, err := table.RowJSON(page.Rows[0])
	require.NoError(t, err)
	require.JSONEq(t, `{"{\"hex\": \"6869\"}": {"hex": "6869", "text": "hi"}}`, row)
}

func TestRandomRecursiveRowsComeBackAsTheyWereStored(t *testing.T) {
	type (
		tags map[string]tags
		plan struct {
			Name  string
			Steps []plan
			Next  *plan
			Tags  tags
		}
		state struct {
			Plans oarlock.Table[int, *plan]
			Metas oarlock.Table[int, *structpb.Struct]
		}
	)
	random, model := newRandom(testcluster.Seed(t), 0), oarlock.ModelOf(new(state))
	meta, err := structpb.NewStruct(map[string]any{"a": []any{nil, map[string]any{"b": true}}})
	require.NoError(t, err)
	for range 100 {
		budget := 60 // Once it is used up, all choices are empty.
		g := generator{choose: func(count int) int {
			budget--
			return random.IntN(count) * min(max(budget, 0), 1)
		}}
		var row plan
		g.fill(reflect.ValueOf(&row).Elem(), "")
		machine := model.NewWith(func(s *state) { s.Plans.Put(1, &row) })
		table, page := readPage(t, machine, wire.RowsRequest{Table: "Plans", Limit: 1})
		got, err := table.RowJSON(page.Rows[0])
		require.NoError(t, err)
		require.JSONEq(t, expectedJSON(reflect.ValueOf(row)), got)
	}

	machine := model.NewWith(func(s *state) { s.Metas.Put(1, meta) })
	table, page := readPage(t, machine, wire.RowsRequest{Table: "Metas", Limit: 1})
	got, err := table.RowJSON(page.Rows[0])
	require.NoError(t, err)
	require.Equal(t, `{"fields": {"a": {"list_value": {"values": [{"null_value": "NULL_VALUE"}, {"struct_value": {"fields": {"b": {"bool_value": true}}}}]}}}}`, got)
	text, err := textOf(snapshotOf(t, machine), machine.(statemachine.Typed).Schema()...)
	require.NoError(t, err)
	require.Contains(t, text, `{"struct_value": &{"fields": {"b": {"bool_value": &true}}}}`)
}

func TestTimesOutsideRowsAreDatesWithTheirZones(t *testing.T) {
	type state struct{ Plain, Zoned time.Time }
	at := time.Date(2031, 2, 3, 4, 5, 6, 0, time.UTC)
	machine := oarlock.ModelOf(new(state)).NewWith(func(s *state) { s.Plain, s.Zoned = at, at.In(time.FixedZone("CET", 3600)) })
	text, err := textOf(snapshotOf(t, machine))
	require.NoError(t, err)
	require.Equal(t, `state["Plain"] = 2031-02-03T04:05:06Z
state["Zoned"] = 2031-02-03T05:05:06+01:00 zone(3600, "CET", "")
`, text)
}

package typed

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

// An editedResult is the type of a result before and after a random release.
type editedResult struct {
	types     [2]reflect.Type
	isRenamed bool // some struct has lost a field without a tag, and has gained another
}

func randomEdit(r *rand.Rand, depth int) (e editedResult) {
	var fields [2][]reflect.StructField
	add := func(side int, name string, typ reflect.Type, tag string) {
		f := reflect.StructField{Name: name, Type: typ, Tag: reflect.StructTag(tag)}
		if name == "_" {
			f.PkgPath = "typed"
		}
		fields[side] = append(fields[side], f)
	}
	number, loses, gains, hasTag := reflect.TypeFor[int](), false, false, false
	for i := range 1 + r.IntN(4) {
		old, next := fmt.Sprint("Old", i), fmt.Sprint("New", i)
		switch edit := r.IntN(10); {
		case edit == 0:
			add(0, old, number, "")
			loses = true
		case edit <= 2:
			add(1, next, number, "")
			gains = true
		case edit <= 4 && !hasTag:
			add(0, old, number, "")
			add(1, "_", reflect.TypeFor[struct{}](), `oarlock:"dropped=`+old+`"`)
			hasTag = true
		case edit == 5:
			add(0, old, number, "")
			add(1, next, number, `oarlock:"was=`+old+`"`)
		case depth > 0:
			inner, wrap := randomEdit(r, depth-1), resultContainers[r.IntN(len(resultContainers))]
			add(0, old, wrap(inner.types[0]), "")
			add(1, old, wrap(inner.types[1]), "")
			e.isRenamed = e.isRenamed || inner.isRenamed
		default:
			add(0, old, number, "")
			add(1, old, number, "")
		}
	}
	return editedResult{[2]reflect.Type{reflect.StructOf(fields[0]), reflect.StructOf(fields[1])}, e.isRenamed || loses && gains}
}

var resultContainers = []func(reflect.Type) reflect.Type{
	func(t reflect.Type) reflect.Type { return t },
	func(t reflect.Type) reflect.Type { return reflect.MapOf(stringType, t) },
	func(t reflect.Type) reflect.Type { return reflect.ArrayOf(2, t) },
	reflect.PointerTo, reflect.SliceOf,
}

// sevens sets each number in v to 7, except in the fields whose stored names the other type lacks.
func sevens(v reflect.Value, other reflect.Type) reflect.Value {
	switch t := v.Type(); t.Kind() {
	case reflect.Int:
		v.SetInt(7)
	case reflect.Pointer:
		v.Set(sevens(reflect.New(t.Elem()).Elem(), other.Elem()).Addr())
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(reflect.ValueOf("k"), sevens(reflect.New(t.Elem()).Elem(), other.Elem()))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(t, 2, 2))
		fallthrough
	case reflect.Array:
		sevens(v.Index(0), other.Elem())
		sevens(v.Index(1), other.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			for theirs := range other.Fields() {
				if f.IsExported() && storedName(f) == storedName(theirs) {
					sevens(v.FieldByIndex(f.Index), theirs.Type)
				}
			}
		}
	}
	return v
}

// resultProgram returns a state whose unnamed command, named command and query have the same result.
func resultProgram(t *testing.T, result reflect.Type) *State {
	c, err := NewCodec(reflect.ValueOf(map[int]int{}), stringType, result)
	require.NoError(t, err)
	_, err = c.AddCommand("borrow", stringType, result)
	require.NoError(t, err)
	_, err = c.AddQuery("statement", stringType, result)
	require.NoError(t, err)
	s, err := c.NewState()
	require.NoError(t, err)
	return s
}

func TestCallerFailsExactlyIfResultNamesChangeWithoutATag(t *testing.T) {
	r, renames := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), 0
	for range 300 {
		e := randomEdit(r, 2)
		programs := [2]*State{resultProgram(t, e.types[0]), resultProgram(t, e.types[1])}
		for _, stage := range []struct{ server, schema int }{{0, 0}, {1, 0}, {1, 1}} {
			server, own := programs[stage.server], e.types[stage.server]
			require.NoError(t, server.SetSchema(level4, programs[stage.schema].codec.Schema()))
			waits := e.isRenamed && stage.server != stage.schema
			require.Equal(t, waits, server.Inspect().SchemaBlocker != "", "%v", e)
			for call := range Call(3) {
				answer, err := server.EncodeAnswer(call, Refusal{}, sevens(reflect.New(own).Elem(), own).Addr().Interface())
				require.NoError(t, err)
				_, err = server.codec.DecodeAnswer(call, answer, reflect.New(own).Interface())
				require.NoError(t, err, "a caller with the server's program, %v", e)

				theirs := e.types[1-stage.server]
				got := reflect.New(theirs)
				_, err = programs[1-stage.server].codec.DecodeAnswer(call, answer, got.Interface())
				if e.isRenamed {
					require.Regexp(t, `^result\S* lacks the field (Old|New)\d, and has the unknown field "(Old|New)\d"`, err, "%v", e)
					renames++
					continue
				}
				require.NoError(t, err, "%v", e)
				require.Equal(t, sevens(reflect.New(theirs).Elem(), own).Interface(), got.Elem().Interface())
			}
		}
	}
	require.Positive(t, renames)
}

func TestResultNamesOfCommandsStayAsTheyWereBelowLevel4(t *testing.T) {
	type edited struct {
		_    struct{} `oarlock:"dropped=Fee"`
		Debt int
	}
	old, s := resultProgram(t, reflect.TypeFor[struct{ Fee, Owed int }]()), resultProgram(t, reflect.TypeFor[edited]())
	for level, want := range map[uint64]string{level3: "\x80", level4: "\x82\xa4-Fee\xc0\xa4Debt\x05"} {
		require.NoError(t, s.SetSchema(level, old.codec.Schema()))
		answer, err := s.EncodeAnswer(Unnamed, Refusal{}, &edited{Debt: 5})
		require.NoError(t, err)
		require.Equal(t, successHead+want, string(answer))
		require.Regexp(t, `result.Owed.*was=Owed.*dropped=Owed`, s.Inspect().SchemaBlocker)
		_, err = s.AdmitName(appendString(nil, "loan"))
		require.Equal(t, level == level3, err != nil, "a command whose caller would get zero is rejected")
	}
	require.True(t, KeepsAnswer([]byte(successHead+"\x81\xa4-Fee\xc0"), []byte(successHead+"\x80")), "a release may remove the tag")
}

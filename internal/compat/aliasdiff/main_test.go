package main

import (
	"go/token"
	"go/types"
	"slices"
	"testing"
)

func TestOnlyChangesThatBreakAProgramAreReported(t *testing.T) {
	parse := func(text string) types.Type {
		value, err := types.Eval(token.NewFileSet(), types.NewPackage("p", "p"), token.NoPos, text)
		if err != nil {
			t.Fatal(err)
		}
		return value.Type
	}
	check := func(released, current string, want ...string) {
		if got := compare(parse(released), parse(current)); !slices.Equal(got, want) {
			t.Errorf("from %s to %s: got %q, want %q", released, current, got, want)
		}
	}
	check("struct{ A func(x int); b int }", "struct{ C int; A func(y int) }")
	check("struct{ A, B int }", "struct{ B []int }", "==: removed", "A: removed", "B: changed from int to []int")
	check("struct{ error }", "struct{}", "Error: removed", "Error of a pointer: removed")
}

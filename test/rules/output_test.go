package rules

import (
	"fmt"
	"go/ast"
	"slices"
	"testing"
)

// rawOutput bypasses the writers of cmd/oarlock/terminal.go, which escape control characters.
var rawOutput = []string{"fmt.Print", "fmt.Printf", "fmt.Println", "os.Stdout", "os.Stderr"}

func rawOutputUses(s *source) (found []string) {
	// The demo draws with control characters, and shows only its own data.
	if s.test || !fits("cmd/oarlock/...", s.pkg) || s.path == "cmd/oarlock/terminal.go" || s.path == "cmd/oarlock/demo.go" {
		return nil
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		if selector, ok := n.(*ast.SelectorExpr); ok {
			if pkg, ok := selector.X.(*ast.Ident); ok && slices.Contains(rawOutput, pkg.Name+"."+selector.Sel.Name) {
				found = append(found, fmt.Sprintf("%s: %s.%s", s.at(n.Pos()), pkg.Name, selector.Sel.Name))
			}
		}
		return true
	})
	return found
}

func TestCommandsPrintOnlyThroughTheEscapingWriters(t *testing.T) {
	var found []string
	for _, s := range sources(t) {
		found = append(found, rawOutputUses(s)...)
	}
	report(t, "write to stdout, stderr or dataOut instead", found)
	if len(rawOutputUses(parseSource(t, "cmd/oarlock/a.go", "package main\n\nvar show = fmt.Println\n"))) != 1 {
		t.Error("the rule does not notice a command that prints directly")
	}
}

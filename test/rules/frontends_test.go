package rules

import (
	"fmt"
	"go/ast"
	"slices"
	"testing"
)

// frontEnds are the packages through which users start servers. They must leave the assembly to internal/node, or a
// feature would again exist in one language only.
var frontEnds = []string{".", "slim", "config", "capi", "cmd/oarlock", "cmd/oarlock/internal/join", "internal/launch"}

// assemblyFunctions create or open a server, or one of its components.
var assemblyFunctions = []string{
	"server.Open", "tcp.New", "memlog.New", "persistentlog.OpenFiles",
	"seglog.Open", "seglog.Format", "pebblelog.Open", "pebblelog.Format", "dblog.Open", "dblog.Format",
}

// assemblyUses returns the places where a front end refers to one of assemblyFunctions.
func assemblyUses(s *source) (found []string) {
	// The check of a user's network runs the transport's conformance suite. It opens no server.
	if s.test || !slices.Contains(frontEnds, s.pkg) || s.path == "capi/network_check.go" {
		return nil
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		if selector, ok := n.(*ast.SelectorExpr); ok {
			if pkg, ok := selector.X.(*ast.Ident); ok && slices.Contains(assemblyFunctions, pkg.Name+"."+selector.Sel.Name) {
				found = append(found, fmt.Sprintf("%s: %s.%s", s.at(n.Pos()), pkg.Name, selector.Sel.Name))
			}
		}
		return true
	})
	return found
}

func TestFrontEndsOpenNoLogOrTransport(t *testing.T) {
	var found []string
	for _, s := range sources(t) {
		found = append(found, assemblyUses(s)...)
	}
	report(t, "only internal/node may assemble a server", found)
	if len(assemblyUses(parseSource(t, "slim/a.go", "package slim\n\nvar open = seglog.Open\n"))) != 1 {
		t.Error("the rule does not notice a front end that opens a log")
	}
}

package rules

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"strings"
	"testing"
)

// The rules in this file keep the borders of a replica and of its parts (design/server.md#parts). They work on names: package
// server always calls a replica r.

const (
	replicaViewFile = "server/replica_view.go"
	partsFile       = "server/replica_parts.go"
)

// viewBypasses returns the places that take the replica out of a replicaView.
func viewBypasses(s *source) (found []string) {
	ast.Inspect(s.file, func(n ast.Node) bool {
		if sel, ok := n.(*ast.SelectorExpr); ok && (sel.Sel.Name == "core" || sel.Sel.Name == "coreNode") {
			found = append(found, s.at(sel.Pos())+": "+types.ExprString(sel))
		}
		return true
	})
	return found
}

// foreignWrites returns the places that reach a part through the replica, and assign to it or take an address in it.
func foreignWrites(s *source, parts []string) (found []string) {
	inPart := regexp.MustCompile(`^(\w+\.)?r\.(` + strings.Join(parts, "|") + `)\b`)
	ast.Inspect(s.file, func(n ast.Node) bool {
		var targets []ast.Expr
		switch n := n.(type) {
		case *ast.AssignStmt:
			targets = n.Lhs
		case *ast.IncDecStmt:
			targets = []ast.Expr{n.X}
		case *ast.UnaryExpr:
			if n.Op == token.AND {
				targets = []ast.Expr{n.X}
			}
		}
		for _, target := range targets {
			if text := types.ExprString(target); inPart.MatchString(text) {
				found = append(found, s.at(target.Pos())+": "+text)
			}
		}
		return true
	})
	return found
}

// partNames returns the fields of the struct namedParts.
func partNames(t *testing.T) (names []string) {
	for _, s := range sources(t) {
		ast.Inspect(s.file, func(n ast.Node) bool {
			if spec, ok := n.(*ast.TypeSpec); ok && spec.Name.Name == "namedParts" {
				for _, field := range spec.Type.(*ast.StructType).Fields.List {
					names = append(names, field.Names[0].Name)
				}
			}
			return s.path == partsFile
		})
	}
	if len(names) == 0 {
		t.Fatalf("%s has no struct namedParts", partsFile)
	}
	return names
}

func TestRuntimeSeesAReplicaOnlyThroughItsView(t *testing.T) {
	var found []string
	for _, s := range sources(t) {
		if s.pkg == "server" && !s.test && s.path != replicaViewFile {
			found = append(found, viewBypasses(s)...)
		}
	}
	report(t, "use a method of replicaView instead", found)
}

func TestOnlyItsOwnMethodsChangeAPartOfAReplica(t *testing.T) {
	var found []string
	parts := partNames(t)
	for _, s := range sources(t) {
		if s.pkg == "server" && !s.test && s.path != replicaViewFile && s.path != partsFile {
			found = append(found, foreignWrites(s, parts)...)
		}
	}
	report(t, "use a method of the part instead", found)
}

func TestReplicaRulesFindViolations(t *testing.T) {
	for code, want := range map[string]int{
		"g.replica.core.fail(nil)":        1,
		"x, r.snapshots.wanted = 1, true": 1,
		"c.r.snapshots.failures++":        1,
		"s := &r.snapshots":               1,
		"g.replica.status()":              0,
		"r.snapshots.request()":           0,
		"r.commit = r.snapshots.index":    0,
	} {
		s := parseSource(t, "server/a.go", "package server\nfunc f() {\n"+code+"\n}\n")
		if got := append(viewBypasses(s), foreignWrites(s, []string{"snapshots"})...); len(got) != want {
			t.Errorf("%s: findings %q", code, got)
		}
	}
}

package rules

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The rules in this file keep a replica deterministic, and keep the borders of its parts (design/server.md#parts). They
// work on names: the package always calls a replica r.

const (
	replicaPackage  = "internal/replica"
	replicaViewFile = replicaPackage + "/view.go"
	partsFile       = replicaPackage + "/parts.go"
)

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

func TestOnlyItsOwnMethodsChangeAPartOfAReplica(t *testing.T) {
	var found []string
	parts := partNames(t)
	for _, s := range sources(t) {
		if s.pkg == replicaPackage && !s.test && s.path != replicaViewFile && s.path != partsFile {
			found = append(found, foreignWrites(s, parts)...)
		}
	}
	report(t, "use a method of the part instead", found)
}

func TestReplicaRulesFindViolations(t *testing.T) {
	for code, want := range map[string]int{
		"x, r.snapshots.wanted = 1, true": 1,
		"c.r.snapshots.failures++":        1,
		"s := &r.snapshots":               1,
		"r.snapshots.request()":           0,
		"r.commit = r.snapshots.index":    0,
	} {
		s := parseSource(t, replicaPackage+"/a.go", "package replica\nfunc f() {\n"+code+"\n}\n")
		if got := foreignWrites(s, []string{"snapshots"}); len(got) != want {
			t.Errorf("%s: findings %q", code, got)
		}
	}
}

// timeDependent lists the functions that read the machine's clock, start a timer or a goroutine, or ask the scheduler.
var timeDependent = map[string][]string{
	"time":    {"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick"},
	"context": {"WithTimeout", "WithTimeoutCause", "WithDeadline", "WithDeadlineCause", "AfterFunc"},
	"runtime": {"Gosched", "GOMAXPROCS", "NumCPU"},
}

// goroutinesAndClocks returns the places that start a goroutine or depend on the machine's clock.
func goroutinesAndClocks(s *source) (found []string) {
	ast.Inspect(s.file, func(n ast.Node) bool {
		if _, ok := n.(*ast.GoStmt); ok {
			found = append(found, s.at(n.Pos())+": starts a goroutine")
		}
		return true
	})
	visitSelectors(s, func(pkg, name string, pos token.Pos) {
		isOwnClock := pkg == modulePath+"/internal/system/clock"
		isWaitGroup := pkg == "sync" && name == "WaitGroup" // Its method Go starts a goroutine.
		if isOwnClock || isWaitGroup || slices.Contains(timeDependent[pkg], name) {
			found = append(found, s.at(pos)+": uses "+pkg+"."+name)
		}
	})
	return found
}

func TestReplicaHasNoGoroutineOrClock(t *testing.T) {
	var found []string
	for _, s := range sources(t) {
		if fits(replicaPackage+"/...", s.pkg) && !s.test {
			found = append(found, goroutinesAndClocks(s)...)
		}
	}
	report(t, "take the time as an argument, and return a job; goroutines and timers belong to package server", found)
}

func TestReplicaRuleFindsGoroutinesAndClocks(t *testing.T) {
	for code, want := range map[string]int{
		"func f() { go f() }":                                       1,
		"import \"time\"\nvar x = time.Now()":                       1,
		"import t \"time\"\nvar x = t.AfterFunc":                    1,
		"import \"context\"\nvar x = context.WithTimeout":           1,
		"import \"sync\"\nvar x sync.WaitGroup":                     1,
		"import \"time\"\nvar x = time.Unix(0, 1).Add(time.Second)": 0,
	} {
		if got := goroutinesAndClocks(parseSource(t, replicaPackage+"/a.go", "package replica\n"+code+"\n")); len(got) != want {
			t.Errorf("%s: findings %q", code, got)
		}
	}
}

package rules

import (
	"go/token"
	"testing"
)

// bubblesWithoutDeadline returns the uses of synctest.Test in a test file. Examples may use only what users can import.
func bubblesWithoutDeadline(s *source) (found []string) {
	if !s.test || fits("examples/...", s.pkg) {
		return nil
	}
	visitSelectors(s, func(pkg, name string, pos token.Pos) {
		if pkg == "testing/synctest" && name == "Test" {
			found = append(found, s.at(pos))
		}
	})
	return found
}

func TestEveryTestInVirtualTimeHasADeadline(t *testing.T) {
	var found []string
	for _, s := range sources(t) {
		found = append(found, bubblesWithoutDeadline(s)...)
	}
	report(t, "call Test of internal/bubble instead of synctest.Test", found)
	const direct = "package p\nimport \"testing/synctest\"\nfunc f() { synctest.Test(nil, nil); synctest.Wait() }\n"
	if got := bubblesWithoutDeadline(parseSource(t, "server/a_test.go", direct)); len(got) != 1 {
		t.Errorf("the rule must find synctest.Test, and allow synctest.Wait: %q", got)
	}
}

package rules

import (
	"strings"
	"testing"
)

const internalMethods = "Internal methods"

// ownUseNames counts the exported names that are public only for oarlock's own use (docs/reference/upgrade-notes.md). Counting is
// enough to notice a new one, because scripts/compatible.sh forbids the removal of a released one.
var ownUseNames = map[string]int{
	"client/clientcore":         8,
	"persistentlog/vfsdir":      10,
	"server/replicacore":        25,
	"server/replicatest":        15,
	"sim":                       125,
	"statemachine/smtest/parts": 24,
	internalMethods:             5,
}

func TestAPIForOarlocksOwnUseGetsNoNewNames(t *testing.T) {
	const checksForApplications = "sim/user_check.go"
	found := make(map[string]int)
	for _, s := range sources(t) {
		if s.test || s.path == checksForApplications || strings.Contains("/"+s.path, "/internal/") {
			continue
		}
		for _, name := range exportedNames(s) {
			found[s.pkg]++
			if strings.Contains(name, ".Internal") {
				found[internalMethods]++
			}
		}
	}
	for place, want := range ownUseNames {
		if found[place] != want {
			t.Errorf("%s: %d exported names, want %d; put new ones into an internal package", place, found[place], want)
		}
	}
}

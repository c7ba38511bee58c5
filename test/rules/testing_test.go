package rules

import (
	"cmp"
	"fmt"
	"go/ast"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	testingPage    = "docs/dev/testing.md"
	propertiesFile = "test/rules/properties.toml"
)

// property is an entry of propertiesFile, which explains the keys.
type property struct {
	Holds, Source, Note string
	ByConstruction      string `toml:"by_construction"`
	Tests               []string
}

// These patterns match the references that a page about tests may contain in backticks.
var (
	quoted     = regexp.MustCompile("`([^`]+)`")
	goTest     = regexp.MustCompile(`^([a-z0-9/]+)\.((?:Test|Fuzz)[A-Za-z0-9]+)$`)
	storyName  = regexp.MustCompile(`^story: (\w+)$`)
	suitePart  = regexp.MustCompile(`^(logtest|transporttest|smtest): "?([^"]+)"?$`)
	simRule    = regexp.MustCompile(`^sim rule (\d+)$`)
	simNamed   = regexp.MustCompile(`^sim (situation|fault) "([^"]+)"$`)
	otherTest  = regexp.MustCompile(`^(bindings/\S+\.(?:c|py))(?:::(\w+))?$`)
	almostTest = regexp.MustCompile(`\b(Test|Fuzz)[A-Z]|^(story|logtest|transporttest|smtest): |^sim \w`)
	goFile     = regexp.MustCompile("`([a-z_]+/[a-z_/]+\\.go)`")
	suiteFiles = map[string]string{
		"logtest": "persistentlog/logtest/logtest.go", "transporttest": "transport/transporttest/transporttest.go",
		"smtest": "statemachine/smtest/smtest.go",
	}
	simFiles = map[string]string{"rule": "sim/internal/engine/checks.go", "situation": "sim/internal/engine/coverage.go", "fault": "sim/internal/engine/fault.go"}
)

// testNames returns all tests, in the form "raft.TestX". Each test appears with its package's full path, and with the
// last element of that path.
func testNames(t *testing.T) map[string]bool {
	names := make(map[string]bool)
	for _, s := range sources(t) {
		for _, decl := range s.file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && s.test && f.Recv == nil {
				names[s.pkg+"."+f.Name.Name] = true
				names[s.pkg[strings.LastIndex(s.pkg, "/")+1:]+"."+f.Name.Name] = true
			}
		}
	}
	return names
}

// missingTest returns an error text if a quoted name refers to a test that does not exist. counts is false if the name
// does not refer to a test at all.
func missingTest(name string, tests map[string]bool, read func(string) string) (wrong string, counts bool) {
	if strings.Contains(name, "…") || strings.HasPrefix(name, "go test ") {
		return "", false
	}
	holds := func(file, text string) (string, bool) {
		if strings.Contains(read(file), text) {
			return "", true
		}
		return fmt.Sprintf("%s: %s does not hold %s", name, file, text), false
	}
	if goTest.MatchString(name) {
		if tests[name] {
			return "", true
		}
		return name + ": no such test", false
	}
	if m := storyName.FindStringSubmatch(name); m != nil {
		return holds("raft/testdata/stories/"+m[1]+".txt", "> ")
	}
	if m := suitePart.FindStringSubmatch(name); m != nil {
		return holds(suiteFiles[m[1]], `{"`+m[2]+`"`)
	}
	if m := simRule.FindStringSubmatch(name); m != nil {
		return holds(simFiles["rule"], "&check{"+m[1]+",")
	}
	if m := simNamed.FindStringSubmatch(name); m != nil {
		return holds(simFiles[m[1]], `"`+m[2]+`"`)
	}
	if m := otherTest.FindStringSubmatch(name); m != nil {
		if read(m[1]) == "" {
			return name + ": no such file", false
		}
		return holds(m[1], m[2])
	}
	if almostTest.MatchString(name) {
		return name + ": reads like a test, in no form that is checked", false
	}
	return "", false
}

// testingFaults returns the tests and the Go files that a text names in backticks, but that do not exist.
func testingFaults(text string, tests map[string]bool, read func(string) string) (faults []string) {
	for line := range strings.Lines(text) {
		for _, m := range quoted.FindAllStringSubmatch(line, -1) {
			if wrong, _ := missingTest(m[1], tests, read); wrong != "" {
				faults = append(faults, wrong)
			}
		}
	}
	for _, m := range goFile.FindAllStringSubmatch(text, -1) {
		if read(m[1]) == "" {
			faults = append(faults, m[1]+": no such file")
		}
	}
	return faults
}

var propertyID = regexp.MustCompile(`\b[A-Z]\d\d\b`)

// faults returns the missing tests of a property. A property without tests must name the file that makes it hold.
func (p property) faults(id string, tests map[string]bool, read func(string) string) (faults []string) {
	if propertyID.FindString(id) != id || p.Holds == "" {
		faults = append(faults, id+" needs an id such as E01, and a statement")
	}
	for _, name := range p.Tests {
		if wrong, counts := missingTest(name, tests, read); !counts {
			faults = append(faults, id+": "+cmp.Or(wrong, name+": not a test"))
		}
	}
	if len(p.Tests) == 0 && !goFile.MatchString(p.ByConstruction) {
		faults = append(faults, id+" names neither a test nor a place in the code")
	}
	return faults
}

func TestEveryTestThatThePageNamesExists(t *testing.T) {
	report(t, testingPage, testingFaults(readFiles(t, testingPage), testNames(t), readerOfModule(t)))
}

func TestEveryPropertyIsVerified(t *testing.T) {
	var properties map[string]property
	readData(t, propertiesFile, &properties) // TOML refuses a repeated id.
	require.Greater(t, len(properties), 100)
	tests, read := testNames(t), readerOfModule(t)
	faults := testingFaults(read(propertiesFile), tests, read)
	for _, id := range slices.Sorted(maps.Keys(properties)) {
		faults = append(faults, properties[id].faults(id, tests, read)...)
	}
	report(t, propertiesFile, faults)
}

// A planted bug in sim/mutants may name the properties that it violates.
func TestPlantedBugsReferToExistingProperties(t *testing.T) {
	var properties map[string]property
	readData(t, propertiesFile, &properties)
	var missing []string
	named := 0
	walk(t, func(name, full string) {
		if !strings.HasPrefix(name, "sim/mutants/") || !strings.HasSuffix(name, ".patch") {
			return
		}
		content, err := os.ReadFile(full)
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range strings.Split(string(content), "\n") {
			for _, id := range propertyID.FindAllString(line, -1) {
				if !strings.HasPrefix(line, "Stands for:") {
					continue
				}
				named++
				if _, found := properties[id]; !found {
					missing = append(missing, name+": "+id)
				}
			}
		}
	})
	if named == 0 {
		t.Error("no bug says what it stands for: the pattern is broken")
	}
	report(t, "properties that planted bugs stand for", missing)
}

func TestTestingRuleFindsMissingTests(t *testing.T) {
	tests := map[string]bool{"raft.TestA": true}
	read := func(name string) string {
		return map[string]string{
			"raft/testdata/stories/one.txt": "> servers 3", "sim/internal/engine/checks.go": `&check{7, "x"`, "sim/internal/engine/coverage.go": `sawX: "a log was cut"`,
			"persistentlog/logtest/logtest.go": `{"Bytes", f}`, "bindings/c/tests/a.c": "int main", "bindings/python/tests/b.py": "def test_c():",
			"raft/clock.go": "package raft",
		}[name]
	}
	for name, wrong := range map[string]bool{
		"raft.TestA":                         false,
		"raft.TestB":                         true,
		"story: one":                         false,
		"story: two":                         true,
		"sim rule 7":                         false,
		"sim rule 8":                         true,
		`sim situation "a log was cut"`:      false,
		`sim situation "a log was burnt"`:    true,
		"logtest: Bytes":                     false,
		"logtest: Bits":                      true,
		"bindings/c/tests/a.c":               false,
		"bindings/c/tests/b.c":               true,
		"bindings/python/tests/b.py::test_c": false,
		"bindings/python/tests/b.py::test_d": true,
		"TestA":                              true,
	} {
		require.Equal(t, wrong, testingFaults("see `"+name+"`", tests, read) != nil, name)
		require.Equal(t, wrong, property{Holds: "x", Tests: []string{name}}.faults("E01", tests, read) != nil, name)
	}
	require.Empty(t, testingFaults("`server.Open`, `x.go` and `raft/clock.go`", tests, read))
	require.NotEmpty(t, testingFaults("`raft/gone.go`", tests, read))

	constructed := property{Holds: "x", ByConstruction: "see `raft/clock.go`"}
	require.Empty(t, constructed.faults("E01", tests, read))
	require.NotEmpty(t, constructed.faults("E1", tests, read))
	for _, p := range []property{
		{Holds: "x"}, {Holds: "x", Tests: []string{"by nobody"}}, {Holds: "x", ByConstruction: "it is so"}, {Tests: []string{"raft.TestA"}},
	} {
		require.NotEmpty(t, p.faults("E01", tests, read), "%+v", p)
	}
}

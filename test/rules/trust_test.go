package rules

import (
	"fmt"
	"go/ast"
	"go/types"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const trustPage = "docs/start/why-trust-it.md"

var (
	invariantRow = regexp.MustCompile("^\\| [^|]+ \\| `(\\w+)` in \\[`([\\w/.]+)`\\]\\S+ \\| [^|]+ \\| `make mutants ONLY=([\\w-]+)` \\|$")
	plantedBug   = regexp.MustCompile(`(?:ONLY|-only)=([\w-]+)`)
)

// readerOfModule returns a function that reads a file of the module. A missing file is empty.
func readerOfModule(t *testing.T) func(name string) string {
	root := moduleRoot(t)
	return func(name string) string {
		content, err := os.ReadFile(filepath.Join(root, filepath.FromSlash(name)))
		if !os.IsNotExist(err) {
			require.NoError(t, err)
		}
		return string(content)
	}
}

// patchesFunction reports whether a planted bug removes a line of a function in a file.
func patchesFunction(patch, file, source, function string) bool {
	start := regexp.MustCompile(`(?m)^func (?:\([^)]*\) )?` + function + `\(`).FindStringIndex(source)
	_, edits, patchesFile := strings.Cut(patch, "\n--- "+file+"\n")
	if start == nil || !patchesFile {
		return false
	}
	body, _, _ := strings.Cut(source[start[0]:], "\n\n//")
	body, _, _ = strings.Cut(body, "\nfunc ")
	edits, _, _ = strings.Cut(edits, "\n--- ")
	return slices.ContainsFunc(strings.Split(edits, "\n"), func(line string) bool {
		removed, isRemoved := strings.CutPrefix(line, "-")
		return isRemoved && len(strings.TrimSpace(removed)) > 1 && strings.Contains(body, removed)
	})
}

func TestEachInvariantOnThePageOfTrustHasItsFunctionTestsAndPlantedBug(t *testing.T) {
	page, read := documents(t)[trustPage], readerOfModule(t)
	faults := testingFaults(page, testNames(t), read)
	for _, m := range plantedBug.FindAllStringSubmatch(page, -1) {
		if read("sim/mutants/bugs/"+m[1]+".patch")+read("sim/mutants/tests/"+m[1]+".patch") == "" {
			faults = append(faults, m[1]+": no such planted bug")
		}
	}
	rows := 0
	for _, line := range strings.Split(page, "\n") {
		if !strings.HasPrefix(line, "| ") || !strings.Contains(line, "make mutants") {
			continue
		}
		m := invariantRow.FindStringSubmatch(line)
		require.NotNil(t, m, "the row has another form: %s", line)
		rows++
		function, file, bug := m[1], m[2], m[3]
		if !patchesFunction(read("sim/mutants/bugs/"+bug+".patch"), file, read(file), function) {
			faults = append(faults, fmt.Sprintf("%s does not change %s in %s", bug, function, file))
		}
	}
	report(t, trustPage, faults)
	require.Greater(t, rows, 10)
	bulletStart := regexp.MustCompile(`(?m)^(?:[-*+]|\d+\.) `)
	promises := bulletStart.FindAllString(strings.SplitN(section(documents(t)["README.md"], "## What is promised"), "\n\n[", 2)[0], -1)
	require.Len(t, promises, strings.Count(page, "| Invariant |"), "each promise of the README needs a table")
}

func TestPlantedBugMustChangeTheNamedFunction(t *testing.T) {
	const source = "func (n *Node) a() {\n\tone()\n}\n\nfunc b() {\n\ttwo()\n}\n"
	const patch = "A bug.\n\n--- x.go\n@@\n-\ttwo()\n-}\n--- y.go\n@@\n-\tone()\n"
	require.True(t, patchesFunction(patch, "x.go", source, "b"))
	require.False(t, patchesFunction(patch, "x.go", source, "a"))
	require.False(t, patchesFunction(patch, "x.go", source, "c"))
	require.False(t, patchesFunction(patch, "z.go", source, "b"))
}

// safetyWrites matches the expressions that are assigned or called to write each part of a Node's state.
var safetyWrites = map[string]*regexp.Regexp{
	"the log":                    regexp.MustCompile(`\.terms(\.(append|truncate|compact|reset)\(|(\.\w+)? =)`),
	"the term and the vote":      regexp.MustCompile(`\.setHardState\(|\.hardState(\.\w+)? =`),
	"the commit index":           regexp.MustCompile(`^n\.commit =`),
	"the members":                regexp.MustCompile(`\.memberships(\[.*)? =`),
	"the lease and the promises": regexp.MustCompile(`\.(leaseEnd =$|promised =|promisedAt =)`),
}

// writesOf returns "f(" for each call in a file, and "x =" for each assignment. "x = 0" stands for an assignment of zero.
func writesOf(file *ast.File) (writes []string) {
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.CallExpr:
			writes = append(writes, types.ExprString(node.Fun)+"(")
		case *ast.IncDecStmt:
			writes = append(writes, types.ExprString(node.X)+" =")
		case *ast.AssignStmt:
			for i, target := range node.Lhs {
				write := types.ExprString(target) + " ="
				if i < len(node.Rhs) && types.ExprString(node.Rhs[i]) == "0" {
					write += " 0"
				}
				writes = append(writes, write)
			}
		}
		return true
	})
	return writes
}

func TestPageOfTrustListsTheFilesThatWriteTheStateOfConsensus(t *testing.T) {
	page, all := documents(t)[trustPage], map[string]bool{}
	for state, pattern := range safetyWrites {
		var files []string
		for _, s := range sources(t) {
			if s.pkg == "raft" && !s.test && slices.ContainsFunc(writesOf(s.file), pattern.MatchString) {
				files = append(files, "`"+path.Base(s.path)+"`")
				all[s.path] = true
			}
		}
		slices.Sort(files)
		row := "| " + state + " | " + strings.Join(files, ", ") + " |"
		require.True(t, strings.Contains(page, row), "%s needs the row %s", trustPage, row)
	}
	require.True(t, strings.Contains(page, fmt.Sprintf("Only %d of its files", len(all))), "they are %v", slices.Sorted(maps.Keys(all)))
}

func TestExampleOfAPlantedBugIsARealOne(t *testing.T) {
	patch := readerOfModule(t)("sim/mutants/bugs/older-term-committed-by-counting.patch")
	require.NotEmpty(t, patch)
	require.True(t, strings.Contains(documents(t)[testingPage], "```\n"+patch+"```"), "copy the patch into the page:\n%s", patch)
}

func TestIndexOfExamplesListsEachOne(t *testing.T) {
	all := documents(t)
	var missing []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		page, isExample := strings.CutPrefix(name, "examples/")
		if isExample && strings.Count(page, "/") == 1 && !strings.Contains(all["examples/README.md"], "]("+page+")") {
			missing = append(missing, name)
		}
	}
	report(t, "examples/README.md lacks", missing)
}

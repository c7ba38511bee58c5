package rules

import (
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	quotedWithSlash  = regexp.MustCompile("`(\\w[\\w-]*/[\\w./-]+)`")
	sourceExtensions = []string{".go", ".py", ".c", ".h", ".hpp", ".sh"}
)

// missingPaths returns the source files and folders that a page names, but that do not exist. Other names with a slash,
// such as a file of the data directory or another project, begin with no folder of the module.
func missingPaths(page string, exists func(string) bool) (missing []string) {
	for _, m := range quotedWithSlash.FindAllStringSubmatch(page, -1) {
		name := m[1]
		top, _, _ := strings.Cut(name, "/")
		inModule := exists(top) && name != "hashicorp/raft"
		if (inModule || slices.Contains(sourceExtensions, path.Ext(name))) && !exists(name) {
			missing = append(missing, name)
		}
	}
	return missing
}

func TestDesignPagesNameOnlyPathsThatExist(t *testing.T) {
	all, exists := documents(t), existsInModule(t)
	var wrong []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !strings.HasPrefix(name, designFolder) {
			continue
		}
		for _, missing := range missingPaths(all[name], exists) {
			wrong = append(wrong, name+": "+missing)
		}
	}
	report(t, "paths that do not exist, counted from the module's root", wrong)
}

func TestPathRuleFindsMissingFilesAndFolders(t *testing.T) {
	page := "`raft/node.go`, `raft/gone.go`, `raft/gone`, `moved/a.py`, `log/witness`, `hashicorp/raft`, `/metrics`"
	exists := func(name string) bool { return slices.Contains([]string{"raft", "raft/node.go", "hashicorp"}, name) }
	want := []string{"raft/gone.go", "raft/gone", "moved/a.py"}
	if got := missingPaths(page, exists); !slices.Equal(got, want) {
		t.Errorf("want %q, got %q", want, got)
	}
}

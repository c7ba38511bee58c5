package rules

import (
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pelletier/go-toml/v2"
	"github.com/stretchr/testify/require"
)

// documents returns the contents of every Markdown file in the module, keyed by path.
func documents(t *testing.T) map[string]string {
	t.Helper()
	all := make(map[string]string)
	walk(t, func(name, full string) {
		if !strings.HasSuffix(name, ".md") {
			return
		}
		content, err := os.ReadFile(full)
		if err != nil {
			t.Fatal(err)
		}
		all[name] = string(content)
	})
	return all
}

var (
	linkPattern    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	headingPattern = regexp.MustCompile(`(?m)^#{1,6} +(.+?) *$`)
	fencePattern   = regexp.MustCompile("(?ms)^```.*?^```")
	notInAnchor    = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// anchors returns the link anchors that GitHub generates for the headings of a document.
func anchors(document string) map[string]bool {
	found := make(map[string]bool)
	for _, m := range headingPattern.FindAllStringSubmatch(fencePattern.ReplaceAllString(document, ""), -1) {
		name := notInAnchor.ReplaceAllString(strings.ToLower(m[1]), "")
		found[strings.ReplaceAll(name, " ", "-")] = true
	}
	return found
}

// deadLinks returns the broken links of one document. The exists function takes paths relative to the module's root.
func deadLinks(name string, all map[string]string, exists func(string) bool) []string {
	var dead []string
	for _, m := range linkPattern.FindAllStringSubmatch(fencePattern.ReplaceAllString(all[name], ""), -1) {
		link := m[1]
		if strings.Contains(link, "://") || strings.HasPrefix(link, "mailto:") {
			continue
		}
		file, anchor, _ := strings.Cut(link, "#")
		target := name
		if file != "" {
			target = path.Join(path.Dir(name), file)
		}
		if !exists(target) {
			dead = append(dead, fmt.Sprintf("%s: %s: no such file", name, link))
			continue
		}
		if anchor != "" && strings.HasSuffix(target, ".md") && !anchors(all[target])[anchor] {
			dead = append(dead, fmt.Sprintf("%s: %s: no such heading", name, link))
		}
	}
	return dead
}

func existsInModule(t *testing.T) func(string) bool {
	root := moduleRoot(t)
	return func(name string) bool {
		_, err := os.Stat(filepath.Join(root, filepath.FromSlash(name)))
		return err == nil
	}
}

func TestDocumentsHaveNoBrokenLinks(t *testing.T) {
	all := documents(t)
	var dead []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		dead = append(dead, deadLinks(name, all, existsInModule(t))...)
	}
	report(t, "dead links", dead)
}

func TestLinkRuleFindsDeadFilesAndHeadings(t *testing.T) {
	all := map[string]string{
		"docs/a.md": "# One Two, `three`\n[ok](b.md) [ok](#one-two-three) [dead](c.md) [dead](b.md#no) [out](https://x.y/z)\n```\n[code](none.md)\n```\n",
		"docs/b.md": "# B\n",
	}
	exists := func(name string) bool { _, ok := all[name]; return ok }
	if got := deadLinks("docs/a.md", all, exists); len(got) != 2 {
		t.Errorf("want c.md and b.md#no, got %q", got)
	}
}

var citedPage = regexp.MustCompile(`\bdocs/[\w/-]+\.md(?:#[\w-]+)?`)

// deadCitations returns the pages and sections under docs that a plain text names, but that do not exist.
func deadCitations(text string, all map[string]string) (dead []string) {
	for _, citation := range citedPage.FindAllString(text, -1) {
		name, anchor, _ := strings.Cut(citation, "#")
		if page, found := all[name]; !found || anchor != "" && !anchors(page)[anchor] {
			dead = append(dead, citation)
		}
	}
	return dead
}

func TestPlainTextMustCiteExistingSections(t *testing.T) {
	dead := deadCitations("docs/a.md, (docs/a.md#one), docs/a.md#two and docs/b.md.", map[string]string{"docs/a.md": "# One\n"})
	require.Equal(t, []string{"docs/a.md#two", "docs/b.md"}, dead)
}

// readData decodes a TOML file of the module. An unknown key or a dead citation fails the test.
func readData(t *testing.T, name string, into any) {
	t.Helper()
	content := readFiles(t, name)
	require.NoError(t, toml.NewDecoder(strings.NewReader(content)).DisallowUnknownFields().Decode(into), name)
	report(t, name+" cites what does not exist", deadCitations(content, documents(t)))
}

var documentName = regexp.MustCompile(`\bdocs/[a-z0-9/_-]+\.md\b`)

func TestDocumentsNamedInCommentsExist(t *testing.T) {
	exists := existsInModule(t)
	var missing []string
	for _, s := range sources(t) {
		if s.pkg == "test/rules" {
			continue
		}
		for _, group := range s.file.Comments {
			for _, name := range documentName.FindAllString(group.Text(), -1) {
				if !exists(name) {
					missing = append(missing, s.at(group.Pos())+": "+name)
				}
			}
		}
	}
	report(t, "documents that are not there", missing)
}

var tableRow = regexp.MustCompile("(?m)^\\| `([^`]+)` \\|")

// section returns the text under a heading, up to the next heading of the same level.
func section(document, heading string) string {
	_, rest, found := strings.Cut(document, "\n"+heading+"\n")
	if !found {
		return ""
	}
	depth := heading[:strings.Index(heading, " ")+1]
	if end := strings.Index(rest, "\n"+depth); end >= 0 {
		rest = rest[:end]
	}
	return rest
}

var quotedPath = regexp.MustCompile("`([a-z]+/[a-z_/.]+)`")

func TestArchitectureNamesEveryTopFolderAndOnlyPathsThatExist(t *testing.T) {
	page, exists := documents(t)["ARCHITECTURE.md"], existsInModule(t)
	rooms := section(page, "## The rooms")
	var wrong []string
	for _, s := range sources(t) {
		top, _, _ := strings.Cut(s.pkg, "/")
		if top != "." && !strings.Contains(rooms, "`"+top+"`") && !strings.Contains(rooms, "`"+top+"/") {
			wrong = append(wrong, top+" is in no room")
		}
	}
	for _, m := range quotedPath.FindAllStringSubmatch(page, -1) {
		if !exists(m[1]) {
			wrong = append(wrong, m[1]+" does not exist")
		}
	}
	report(t, "ARCHITECTURE.md", slices.Compact(wrong))
}

var requirement = regexp.MustCompile(`(?m)^(?:require )?\s*([a-z0-9.-]+\.[a-z]+/[^\s]+|pgregory\.net/rapid|go\.uber\.org/[^\s]+) v`)

func TestEveryDependencyHasItsReason(t *testing.T) {
	content, err := os.ReadFile(filepath.Join(moduleRoot(t), "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	var modules []string
	for _, m := range requirement.FindAllStringSubmatch(string(content), -1) {
		modules = append(modules, m[1])
	}
	used := make(map[string]string)
	for _, s := range sources(t) {
		for name, at := range s.imports() {
			for _, module := range modules {
				if name == module || strings.HasPrefix(name, module+"/") {
					used[module] = at
				}
			}
		}
	}
	if len(used) == 0 {
		t.Fatal("no dependency found: the pattern for go.mod is broken")
	}
	reasons := make(map[string]bool)
	for _, m := range tableRow.FindAllStringSubmatch(documents(t)["docs/dev/dependencies.md"], -1) {
		reasons[m[1]] = true
	}
	var wrong []string
	for _, module := range slices.Sorted(maps.Keys(used)) {
		if !reasons[module] {
			wrong = append(wrong, fmt.Sprintf("%s: %s has no reason", used[module], module))
		}
	}
	for _, module := range slices.Sorted(maps.Keys(reasons)) {
		if !slices.Contains(modules, module) {
			wrong = append(wrong, module+" has a reason and is not in go.mod")
		}
	}
	report(t, "docs/dev/dependencies.md", wrong)
}

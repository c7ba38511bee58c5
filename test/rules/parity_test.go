package rules

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// parityPackages are the packages that Go applications use.
var parityPackages = []string{".", "server", "client", "config", "statemachine", "server/servertest", "statemachine/smtest"}

// exportedNames returns the exported names of a file, such as "server.Open" and "server.Server.Propose".
func exportedNames(s *source) []string {
	var names []string
	pkg := s.pkg
	if pkg == "." {
		pkg = "oarlock"
	}
	for _, decl := range s.file.Decls {
		switch d := decl.(type) {
		case *ast.FuncDecl:
			if !d.Name.IsExported() || d.Recv != nil && !receiverExported(d.Recv) {
				continue
			}
			name := pkg + "."
			if d.Recv != nil {
				name += receiverName(d.Recv) + "."
			}
			names = append(names, name+d.Name.Name)
		case *ast.GenDecl:
			for _, spec := range d.Specs {
				names = append(names, specNames(pkg, spec)...)
			}
		}
	}
	return names
}

func receiverName(recv *ast.FieldList) string {
	t := recv.List[0].Type
	if star, ok := t.(*ast.StarExpr); ok {
		t = star.X
	}
	if generic, ok := t.(*ast.IndexListExpr); ok {
		t = generic.X
	}
	if name, ok := t.(*ast.Ident); ok {
		return name.Name
	}
	return ""
}

func specNames(pkg string, spec ast.Spec) []string {
	var names []string
	switch sp := spec.(type) {
	case *ast.TypeSpec:
		if sp.Name.IsExported() {
			names = append(names, pkg+"."+sp.Name.Name)
		}
	case *ast.ValueSpec:
		for _, n := range sp.Names {
			if n.IsExported() {
				names = append(names, pkg+"."+n.Name)
			}
		}
	}
	return names
}

const parityFile = "test/rules/parity.toml"

// parityRow has the names of one feature in each language.
type parityRow struct {
	Go, C, Python []string
	Note          string
}

// matchesName reports whether a pattern from the table matches a name. The pattern may contain a star.
func matchesName(pattern, name string) bool {
	ok, err := filepath.Match(pattern, name)
	return err == nil && ok && strings.Count(pattern, ".") == strings.Count(name, ".")
}

func readFiles(t *testing.T, pattern string) string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(moduleRoot(t), pattern))
	if err != nil || len(paths) == 0 {
		t.Fatalf("%s: no files: %v", pattern, err)
	}
	var all strings.Builder
	for _, p := range paths {
		content, err := os.ReadFile(p)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(content)
	}
	return all.String()
}

var (
	cWord       = regexp.MustCompile(`\b(?:oar|OAR)_[A-Za-z0-9_]+`)
	cFunction   = regexp.MustCompile(`(?m)^OAR_API\w* [^;(]*?\b(oar_[a-z0-9_]+)\(`)
	pythonNames = regexp.MustCompile(`"([A-Za-z_]+)"`)
)

// parityFindings returns the differences between the table and the actual Go, C and Python interfaces.
func parityFindings(rows []parityRow, offered []string, header, pythonInit, pythonTesting string) []string {
	var wrong []string
	words := make(map[string]bool)
	for _, w := range cWord.FindAllString(header, -1) {
		words[w] = true
	}
	python := make(map[string]bool)
	for prefix, module := range map[string]string{"": pythonInit, "testing.": pythonTesting} {
		_, list, _ := strings.Cut(module, "__all__")
		for _, m := range pythonNames.FindAllStringSubmatch(list, -1) {
			python[prefix+m[1]] = true
		}
	}
	named := make(map[string]bool)
	var patterns []string
	for _, r := range rows {
		for _, p := range r.Go {
			if !slices.ContainsFunc(offered, func(n string) bool { return matchesName(p, n) }) {
				wrong = append(wrong, p+" is in the table and not in Go")
			}
			patterns = append(patterns, p)
		}
		for _, c := range r.C {
			named[c] = true
			if !words[c] {
				wrong = append(wrong, c+" is in the table and not in the header")
			}
		}
		for _, p := range r.Python {
			if !python[p] {
				wrong = append(wrong, p+" is in the table and not in the Python package")
			}
		}
		if (len(r.C) == 0 || len(r.Python) == 0) && r.Note == "" {
			wrong = append(wrong, strings.Join(append(r.Go, r.C...), ", ")+" is missing in a language, without a reason")
		}
	}
	for _, name := range offered {
		if !slices.ContainsFunc(patterns, func(p string) bool { return matchesName(p, name) }) {
			wrong = append(wrong, name+" has no row")
		}
	}
	for _, m := range cFunction.FindAllStringSubmatch(header, -1) {
		if !named[m[1]] {
			wrong = append(wrong, m[1]+" of the header has no row")
		}
	}
	return wrong
}

func TestParityTableCoversEveryGoCAndPythonName(t *testing.T) {
	var offered []string
	for _, s := range sources(t) {
		if !s.test && slices.Contains(parityPackages, s.pkg) {
			offered = append(offered, exportedNames(s)...)
		}
	}
	var table struct{ Row []parityRow }
	readData(t, parityFile, &table)
	wrong := parityFindings(table.Row, offered,
		readFiles(t, "bindings/c/include/oarlock.h"),
		readFiles(t, "bindings/python/oarlock/__init__.py"), readFiles(t, "bindings/python/oarlock/testing.py"))
	report(t, parityFile+" against Go, the header and the Python package", wrong)
}

func TestParityRuleFindsEachKindOfGap(t *testing.T) {
	rows := []parityRow{
		{Go: []string{"server.Open"}, C: []string{"oar_open", "oar_gone"}, Python: []string{"Server", "testing.Cluster", "Gone"}},
		{Go: []string{"server.Old"}},
	}
	header := "OAR_API oar_status oar_open(int a);\nOAR_API oar_status oar_new(int a);\n"
	wrong := parityFindings(rows, []string{"server.Open", "server.New"}, header, "__all__ = [\"Server\"]", "__all__ = [\"Cluster\", \"Gone\"]")
	for _, want := range []string{
		"oar_gone is in the table and not in the header", "Gone is in the table and not in the Python package",
		"server.Old is in the table and not in Go", "server.Old is missing in a language, without a reason",
		"server.New has no row", "oar_new of the header has no row",
	} {
		if !slices.Contains(wrong, want) {
			t.Errorf("not found: %s; found: %q", want, wrong)
		}
	}
	if len(wrong) != 6 {
		t.Errorf("%q", wrong)
	}
}

// jsonNames returns the JSON names of a struct's fields.
func jsonNames(s *source, structName string) []string {
	var names []string
	ast.Inspect(s.file, func(n ast.Node) bool {
		spec, is := n.(*ast.TypeSpec)
		if !is || spec.Name.Name != structName {
			return true
		}
		if fields, is := spec.Type.(*ast.StructType); is {
			for _, field := range fields.Fields.List {
				if field.Tag == nil {
					continue
				}
				for _, m := range jsonTag.FindAllStringSubmatch(field.Tag.Value, -1) {
					names = append(names, m[1])
				}
			}
		}
		return false
	})
	return names
}

var (
	jsonTag      = regexp.MustCompile(`json:"([a-z_]+)`)
	pythonReport = regexp.MustCompile(`(?s)class Report\(NamedTuple\):\n(.*?)\n\n\n`)
	pythonField  = regexp.MustCompile(`(?m)^    ([a-z_]+): `)
)

// reportGaps returns the fields of a check report that are lost between Go and C's JSON, or between C and Python.
func reportGaps(inGo, inC []string, pythonModule string) []string {
	var wrong []string
	var inPython []string
	for _, class := range pythonReport.FindAllStringSubmatch(pythonModule, -1) {
		for _, m := range pythonField.FindAllStringSubmatch(class[1], -1) {
			inPython = append(inPython, m[1])
		}
	}
	for _, name := range inGo {
		if !slices.Contains(inC, name) {
			wrong = append(wrong, name+" is in Go and not in C's JSON")
		}
	}
	for _, name := range inC {
		if !slices.Contains(inPython, strings.Replace(name, "_nanos", "_seconds", 1)) {
			wrong = append(wrong, name+" is in C's JSON and not in Python")
		}
	}
	return wrong
}

func TestReportOfChecksHasTheSameFieldsInGoCAndPython(t *testing.T) {
	var inGo, inC []string
	for _, s := range sources(t) {
		switch s.path {
		case "statemachine/smtest/report.go":
			inGo = jsonNames(s, "Report")
		case "capi/check_report.go":
			inC = jsonNames(s, "checkReport")
		}
	}
	if !slices.Contains(inGo, "final") || len(inC) < len(inGo) {
		t.Fatalf("the fields are not where they were: %q, %q", inGo, inC)
	}
	report(t, "the report of checks of a state machine", reportGaps(inGo, inC, readFiles(t, "bindings/python/oarlock/_report.py")))
}

func TestReportRuleFindsMissingFields(t *testing.T) {
	module := "class Other(NamedTuple):\n    one: int\n\n\nclass Report(NamedTuple):\n    two: int\n    v_seconds: float\n\n\nthree: int = 3\n"
	want := []string{"four is in Go and not in C's JSON", "one is in C's JSON and not in Python", "three is in C's JSON and not in Python"}
	if wrong := reportGaps([]string{"two", "four"}, []string{"one", "two", "three", "v_nanos"}, module); !slices.Equal(wrong, want) {
		t.Errorf("%q", wrong)
	}
}

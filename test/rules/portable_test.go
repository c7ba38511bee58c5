package rules

import (
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// The Go code must compile on systems where nobody runs the tests. This test type-checks every package and its imports
// for those systems, without building anything. Build constraints exclude the packages that need C.
func TestEveryPackageCompilesForOtherSystems(t *testing.T) {
	slowtest.Mark(t)
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	standard := filepath.Join(strings.TrimSpace(string(goroot)), "src") + string(filepath.Separator)
	for _, system := range []struct{ name, os, architecture string }{
		{"macOS", "darwin", "arm64"}, {"Windows", "windows", "amd64"}, {"32 bits", "linux", "386"},
	} {
		t.Run(system.name, func(t *testing.T) {
			t.Parallel()
			checked, err := packages.Load(&packages.Config{
				Mode: packages.NeedName | packages.NeedFiles | packages.NeedImports | packages.NeedDeps | packages.NeedTypes | packages.NeedSyntax |
					packages.NeedTypesSizes,
				Dir:        moduleRoot(t),
				BuildFlags: []string{"-buildmode=default"}, // The build mode of `make test` needs C on some systems.
				ParseFile:  parseSkippingBodiesIn(standard),
				Env:        append(os.Environ(), "CGO_ENABLED=0", "GOOS="+system.os, "GOARCH="+system.architecture),
			}, packagesOf(t)...)
			if err != nil {
				t.Fatal(err)
			}
			packages.Visit(checked, nil, func(p *packages.Package) {
				for _, e := range p.Errors {
					if strings.Contains(e.Msg, "build constraints exclude all Go files") {
						continue // The package needs C.
					}
					if strings.HasPrefix(e.Pos, standard) {
						continue // Skipping the function bodies causes these errors.
					}
					t.Errorf("%s: %v", p.PkgPath, e)
				}
			})
		})
	}
}

// `make test-all` runs the code for macOS on Linux, with a build tag (design/testing.md#other-systems).
func TestPortableTagSelectsTheFilesOfMacOS(t *testing.T) {
	root, macOS, tagged := moduleRoot(t), build.Default, build.Default
	macOS.GOOS, tagged.GOOS, tagged.BuildTags = "darwin", "linux", []string{"oarlock_portable"}
	walk(t, func(name, _ string) {
		if !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "test/") {
			return
		}
		selects := func(c build.Context) bool {
			selected, err := c.MatchFile(filepath.Split(filepath.Join(root, name)))
			if err != nil {
				t.Fatal(err)
			}
			return selected
		}
		if selects(macOS) != selects(tagged) {
			t.Errorf("%s: use the build constraint `!oarlock_portable` for Linux, and `!linux || oarlock_portable` for the others", name)
		}
	})
}

// parseSkippingBodiesIn drops the function bodies of the files in a folder. The standard library is known to compile, so
// only its declarations matter.
func parseSkippingBodiesIn(folder string) func(*token.FileSet, string, []byte) (*ast.File, error) {
	return func(files *token.FileSet, name string, source []byte) (*ast.File, error) {
		file, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
		if err == nil && strings.HasPrefix(name, folder) {
			for _, declaration := range file.Decls {
				if function, ok := declaration.(*ast.FuncDecl); ok && function.Body != nil {
					function.Body.List = nil
				}
			}
		}
		return file, err
	}
}

// packagesOf returns the directories that contain Go files. Unlike the pattern ./..., it omits build output.
func packagesOf(t *testing.T) []string {
	seen := make(map[string]bool)
	var found []string
	walk(t, func(name, _ string) {
		if folder := path.Dir(name); strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go") && !seen[folder] {
			seen[folder] = true
			found = append(found, "./"+folder)
		}
	})
	if len(found) < 20 {
		t.Fatalf("%d packages were found", len(found))
	}
	return found
}

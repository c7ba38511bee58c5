package compat

import (
	"bytes"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

var record = flag.String("record", "", "write testdata/VERSION.golden by running the code of this release")

const moduleRoot = "../.."

// The list of types is generated from the source, so a new exported type is checked without any change here.
// testdata/encodings.go describes the checks.
func TestExportedTypesRoundTripAndMatchTheReleasedEncodings(t *testing.T) {
	slowtest.Mark(t)
	args := []string{"check"}
	for _, version := range Releases() {
		golden, err := filepath.Abs(filepath.Join("testdata", version+".golden"))
		require.NoError(t, err)
		if *record == version {
			source := t.TempDir()
			run(t, moduleRoot, "sh", "scripts/checkout.sh", version, source)
			require.NoError(t, os.WriteFile(golden, runChecker(t, source, "record"), 0o600))
		}
		require.FileExists(t, golden)
		args = append(args, golden)
	}
	t.Logf("%s", runChecker(t, moduleRoot, args...))
}

// runChecker compiles testdata/encodings.go against the module in root, runs it and returns its output.
func runChecker(t *testing.T, root string, args ...string) []byte {
	checker, err := os.ReadFile(filepath.Join("testdata", "encodings.go"))
	require.NoError(t, err)
	dir := t.TempDir()
	command := []string{"run"}
	for name, source := range map[string][]byte{"encodings.go": checker, "types.go": generateTypeList(t, root)} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), source, 0o600))
		command = append(command, filepath.Join(dir, name))
	}
	return run(t, root, "go", append(command, args...)...)
}

// generateTypeList returns a Go file that lists every exported type of the public packages of the module in root.
func generateTypeList(t *testing.T, root string) []byte {
	const format = `{{if ne .Name "main"}}{{.ImportPath}}{{range .GoFiles}}|{{$.Dir}}/{{.}}{{end}}{{end}}`
	var imports, entries strings.Builder
	for i, line := range strings.Split(string(run(t, root, "go", "list", "-f", format, "./...")), "\n") {
		fields := strings.Split(line, "|")
		path := fields[0]
		if strings.Contains(path, "/internal/") || strings.Contains(path, "/examples/") {
			continue
		}
		names := exportedTypes(t, fields[1:])
		if len(names) > 0 {
			fmt.Fprintf(&imports, "import p%d %q\n", i, path)
		}
		for _, name := range names {
			label := strings.TrimPrefix(path, "github.com/oarlock/") + "." + name
			fmt.Fprintf(&entries, "%q: reflect.TypeFor[p%d.%s](),\n", label, i, name)
		}
	}
	const file = "package main\nimport \"reflect\"\n%svar types = map[string]reflect.Type{\n%s}\n"
	return fmt.Appendf(nil, file, &imports, &entries)
}

// exportedTypes returns the exported types that files declare, except interfaces. Type parameters are set to int.
func exportedTypes(t *testing.T, files []string) (names []string) {
	for _, path := range files {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		ast.Inspect(file, func(node ast.Node) bool {
			if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.IsExported() {
				name := spec.Name.Name
				if count := spec.TypeParams.NumFields(); count > 0 {
					name += "[int" + strings.Repeat(",int", count-1) + "]"
				}
				if _, isInterface := spec.Type.(*ast.InterfaceType); !isInterface {
					names = append(names, name)
				}
			}
			_, isFunc := node.(*ast.FuncDecl)
			return !isFunc
		})
	}
	return names
}

func run(t *testing.T, dir, program string, args ...string) []byte {
	var stderr bytes.Buffer
	command := exec.Command(program, args...)
	command.Dir, command.Stderr = dir, &stderr
	out, err := command.Output()
	require.NoError(t, err, "%s %s:\n%s", program, args[0], &stderr)
	return out
}

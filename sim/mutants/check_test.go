package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// listedPackage is the output of go list for one package.
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// listPackages compiles the dependencies of the simulators, usually from the cache, and returns them by directory and by
// import path.
func listPackages(t *testing.T, root string) (byDir, byPath map[string]listedPackage) {
	c := exec.Command("go", "list", "-deps", "-export", "-json=ImportPath,Dir,Export,GoFiles", "./"+groupsSimulator, "./"+shardsSimulator,
		"./archive", "./monitor", "./cmd/oarlock")
	c.Dir, c.Stderr = root, os.Stderr
	out, err := c.Output()
	require.NoError(t, err)
	byDir, byPath = map[string]listedPackage{}, map[string]listedPackage{}
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var p listedPackage
		err := d.Decode(&p)
		if errors.Is(err, io.EOF) {
			return byDir, byPath
		}
		require.NoError(t, err)
		byDir[p.Dir], byPath[p.ImportPath] = p, p
	}
}

// typeCheck type-checks a package with some of its files replaced.
func typeCheck(root string, p listedPackage, byPath map[string]listedPackage, changed map[string]string) error {
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range p.GoFiles {
		path := filepath.Join(p.Dir, name)
		rel, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		var source any
		if text, ok := changed[filepath.ToSlash(rel)]; ok {
			source = text
		}
		f, err := parser.ParseFile(fset, path, source, 0)
		if err != nil {
			return err
		}
		files = append(files, f)
	}
	lookup := func(path string) (io.ReadCloser, error) {
		if byPath[path].Export == "" {
			return nil, fmt.Errorf("%s is not among what package sim is made of", path)
		}
		return os.Open(byPath[path].Export)
	}
	_, err := (&types.Config{Importer: importer.ForCompiler(fset, "gc", lookup)}).Check(p.ImportPath, fset, files, nil)
	return err
}

// Running all bugs is slow. This test takes seconds, and catches patches that no longer match the code.
func TestEveryBugStillAppliesAndCompiles(t *testing.T) {
	root, err := moduleRoot("go")
	require.NoError(t, err)
	bugs, err := readBugs(filepath.Join(root, bugsDir))
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(bugs), 45)
	for _, dir := range []string{worldBugsDir, editsBugsDir} {
		more, err := readBugs(filepath.Join(root, dir))
		require.NoError(t, err)
		bugs = append(bugs, more...)
	}
	var byDir, byPath map[string]listedPackage
	short := testing.Short()
	if !short { // Listing the packages compiles them.
		byDir, byPath = listPackages(t, root)
	}
	for i := range bugs {
		b := &bugs[i]
		t.Run(b.name, func(t *testing.T) {
			changed, err := b.apply(root)
			require.NoError(t, err)
			if short { // Most stale patches fail to apply, and checking the types takes much longer.
				return
			}
			for file := range changed {
				p, ok := byDir[filepath.Join(root, filepath.Dir(filepath.FromSlash(file)))]
				require.True(t, ok, "%s is in no package that package sim is made of", file)
				require.NoError(t, typeCheck(root, p, byPath, changed))
			}
		})
	}
}

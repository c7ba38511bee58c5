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
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// listedPackage is the output of go list for one package.
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles, CgoFiles       []string
}

// listPackages compiles the packages that bugs change and their dependencies, usually from the cache, and returns them
// by directory and by import path.
func listPackages(t *testing.T, root string, bugs []bug) (byDir, byPath map[string]listedPackage) {
	c := exec.Command("go", "list", "-deps", "-export", "-json=ImportPath,Dir,Export,GoFiles,CgoFiles")
	for _, b := range bugs {
		for _, e := range b.edits {
			if path.Ext(e.file) == ".go" {
				c.Args = append(c.Args, "./"+path.Dir(e.file))
			}
		}
	}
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
			return nil, fmt.Errorf("%s is not a dependency of a package that a bug changes", path)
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
	bugs, err := readBugs(root, simulatorBugs, testBugs, editsBugs, worldBugs)
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(inFolders(bugs, simulatorBugs)), 45)
	var byDir, byPath map[string]listedPackage
	short := testing.Short()
	if !short { // Listing the packages compiles them.
		byDir, byPath = listPackages(t, root, bugs)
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
				if path.Ext(file) != ".go" {
					continue
				}
				p, ok := byDir[filepath.Join(root, filepath.Dir(filepath.FromSlash(file)))]
				require.True(t, ok, "%s is in no package", file)
				if len(p.CgoFiles) == 0 { // Only cgo knows the types of the others.
					require.NoError(t, typeCheck(root, p, byPath, changed))
				}
			}
		})
	}
}

func TestEveryBugOfAnOrdinaryTestNamesOne(t *testing.T) {
	bugs, err := readBugs("../..", testBugs, editsBugs)
	require.NoError(t, err)
	for _, b := range bugs {
		_, err := parseTest("go", b.finder)
		require.NoError(t, err, b.name)
	}
}

func TestRememberedSeedsAreSortedAndBelongToBugs(t *testing.T) {
	bugs, err := readBugs("../..", simulatorBugs)
	require.NoError(t, err)
	seeds, err := readSeeds(filepath.Join("../..", seedsFile))
	require.NoError(t, err)
	for name := range seeds.byBug {
		require.True(t, slices.ContainsFunc(bugs, func(b bug) bool { return b.name == name }), "rename or delete %s in %s", name, seedsFile)
	}
	text, err := os.ReadFile(seeds.file)
	require.NoError(t, err)
	require.True(t, slices.IsSorted(slices.Collect(strings.Lines(string(text)))), "%s is not sorted", seedsFile)
}

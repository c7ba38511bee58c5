// Command aliasdiff compares the fields and methods of the public types that are aliases, because apidiff compares only
// the names of their targets. It reads two files that `apidiff -m -w` has written, and prints each incompatible change
// in apidiff's format. scripts/compatible.sh runs it.
package main

import (
	"archive/zip"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"log"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/tools/go/gcexportdata"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: aliasdiff RELEASED CURRENT")
	}
	released, releasedErr := readTypes(os.Args[1])
	current, currentErr := readTypes(os.Args[2])
	if err := errors.Join(releasedErr, currentErr); err != nil {
		log.Fatal(err)
	}
	for _, name := range slices.Sorted(maps.Keys(released)) {
		if was, is := released[name], current[name]; is != nil && (isForeign(was) || isForeign(is)) {
			for _, change := range compare(was.Type(), is.Type()) {
				fmt.Printf("- %s.%s\n", name, change)
			}
		}
	}
}

// isForeign reports whether a name is an alias of a type in another package. apidiff itself follows the other aliases.
func isForeign(name *types.TypeName) bool {
	target, ok := types.Unalias(name.Type()).(*types.Named)
	return ok && target.Obj().Pkg() != name.Pkg()
}

// readTypes returns the exported types of the public packages by their full names.
func readTypes(file string) (map[string]*types.TypeName, error) {
	archive, err := zip.OpenReader(file)
	if err != nil {
		return nil, err
	}
	defer archive.Close() //nolint:errcheck // The file is only read.
	found := make(map[string]*types.TypeName)
	for _, entry := range archive.File {
		path, isPackage := strings.CutSuffix(entry.Name, ".x")
		if !isPackage || strings.Contains(path+"/", "/internal/") {
			continue
		}
		data, err := entry.Open()
		if err != nil {
			return nil, err
		}
		p, err := gcexportdata.Read(data, token.NewFileSet(), make(map[string]*types.Package), path)
		if err = errors.Join(err, data.Close()); err != nil {
			return nil, err
		}
		for _, name := range p.Scope().Names() {
			if t, ok := p.Scope().Lookup(name).(*types.TypeName); ok && t.Exported() {
				found[path+"."+name] = t
			}
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("%s has no public type", file)
	}
	return found, nil
}

// compare lists the members of a type that were removed or changed.
func compare(released, current types.Type) (changes []string) {
	was, is := membersOf(released), membersOf(current)
	for _, name := range slices.Sorted(maps.Keys(was)) {
		if now, ok := is[name]; !ok {
			changes = append(changes, name+": removed")
		} else if now != was[name] {
			changes = append(changes, fmt.Sprintf("%s: changed from %s to %s", name, was[name], now))
		}
	}
	return changes
}

// membersOf returns the types of the exported fields and methods. A comparable type also has the member "==".
func membersOf(t types.Type) map[string]string {
	members := make(map[string]string)
	if types.Comparable(t) {
		members["=="] = ""
	}
	if s, ok := t.Underlying().(*types.Struct); ok {
		for field := range s.Fields() {
			if field.Exported() {
				members[field.Name()] = describe(field.Type())
			}
		}
	}
	for suffix, receiver := range map[string]types.Type{"": t, " of a pointer": types.NewPointer(t)} {
		for method := range types.NewMethodSet(receiver).Methods() {
			if method.Obj().Exported() {
				members[method.Obj().Name()+suffix] = describe(method.Type())
			}
		}
	}
	return members
}

// describe prints a type. It leaves out the names of a function's parameters, because they may change.
func describe(t types.Type) string {
	f, ok := t.(*types.Signature)
	if !ok {
		return t.String()
	}
	list := func(vars *types.Tuple) (all []string) {
		for v := range vars.Variables() {
			all = append(all, describe(v.Type()))
		}
		return all
	}
	params := strings.Join(list(f.Params()), ", ")
	if f.Variadic() {
		params += "..."
	}
	return fmt.Sprintf("func(%s) (%s)", params, strings.Join(list(f.Results()), ", "))
}

package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// bugVariable is the environment variable that names the active bug of a combination.
const bugVariable = "OARLOCK_KNOWN_BUG"

// combination is one program that contains many bugs, which saves a build for each. Every function that a bug changes
// begins with a branch that runs the changed body if that bug is active.
type combination struct {
	root  string
	files map[string]*sourceFile // the original files, by name
}

// sourceFile is a Go file, divided into its function bodies and the text around them.
type sourceFile struct {
	packageName string
	outline     []string // the text before each body, and after the last
	functions   []function
}

// function is a function or method in a sourceFile.
type function struct {
	body     string // with its braces
	call     string // statements that run the body as a function literal and return; empty if that is impossible
	branches string // the statements to insert at the start of the body
}

// add adds a bug, and reports whether that was possible. It is not if the bug changes more than function bodies.
func (c *combination) add(b *bug) (bool, error) {
	changed, err := b.apply(c.root)
	if err != nil {
		return false, err
	}
	calls := make(map[*function]string)
	for name, text := range changed {
		before, err := c.original(name)
		if err != nil {
			return false, err
		}
		after, err := parseSource(name, text)
		if err != nil {
			return false, fmt.Errorf("%s: %w", b.name, err)
		}
		if !slices.Equal(before.outline, after.outline) {
			return false, nil
		}
		for i, f := range after.functions {
			if f.body == before.functions[i].body {
				continue
			}
			if f.call == "" {
				return false, nil
			}
			calls[&before.functions[i]] = f.call
		}
	}
	for f, call := range calls {
		f.branches += fmt.Sprintf("\nif activeKnownBug == %q { %s }\n", b.name, call)
	}
	return true, nil
}

func (c *combination) original(name string) (*sourceFile, error) {
	if f := c.files[name]; f != nil {
		return f, nil
	}
	text, err := os.ReadFile(filepath.Join(c.root, filepath.FromSlash(name)))
	if err != nil {
		return nil, err
	}
	f, err := parseSource(name, string(text))
	if err == nil {
		c.files[name] = f
	}
	return f, err
}

// changedFiles returns the contents of the files that differ from the module's, by file name.
func (c *combination) changedFiles() map[string]string {
	changed := make(map[string]string)
	for name, file := range c.files {
		var text strings.Builder
		for i, f := range file.functions {
			text.WriteString(file.outline[i] + "{" + f.branches + f.body[1:])
		}
		changed[name] = text.String() + file.outline[len(file.functions)]
		changed[path.Join(path.Dir(name), "active_known_bug.go")] = fmt.Sprintf(
			"package %s\nimport \"os\"\nvar activeKnownBug = os.Getenv(%q)\n", file.packageName, bugVariable)
	}
	return changed
}

func parseSource(name, text string) (*sourceFile, error) {
	tree, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	between := func(from, to token.Pos) string { return text[from-tree.FileStart : to-tree.FileStart] }
	file, end := &sourceFile{packageName: tree.Name.Name}, tree.FileStart
	for _, declaration := range tree.Decls {
		if f, ok := declaration.(*ast.FuncDecl); ok && f.Body != nil {
			file.outline = append(file.outline, between(end, f.Body.Pos()))
			end = f.End()
			literal := "func" + between(f.Type.Params.Pos(), end)
			file.functions = append(file.functions, function{body: between(f.Body.Pos(), end), call: forwardingCall(literal, f.Type)})
		}
	}
	file.outline = append(file.outline, between(end, tree.FileEnd))
	return file, nil
}

// forwardingCall returns statements that pass a function's parameters to a literal with the same signature, and return its
// results. It returns an empty string if a parameter has no name, or if the literal uses recover, which depends on its caller.
func forwardingCall(literal string, signature *ast.FuncType) string {
	var arguments []string
	for _, field := range signature.Params.List {
		for _, name := range field.Names {
			arguments = append(arguments, name.Name)
		}
		if len(field.Names) == 0 || slices.Contains(arguments, "_") {
			return ""
		}
		if _, variadic := field.Type.(*ast.Ellipsis); variadic {
			arguments[len(arguments)-1] += "..."
		}
	}
	call := literal + "(" + strings.Join(arguments, ", ") + ")"
	switch {
	case strings.Contains(literal, "recover()"):
		return ""
	case signature.Results == nil:
		return call + "; return"
	}
	return "return " + call
}

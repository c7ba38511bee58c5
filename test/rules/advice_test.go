package rules

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	// printedCommand matches a command in a message, up to the punctuation that ends it.
	printedCommand = regexp.MustCompile("(?:(?:^|`|: |  |\n)oarlock|\\b(?:chmod|chown) -R) [^`\n;()]*")
	// placeholder matches a verb of package fmt, with the number of its argument.
	placeholder = regexp.MustCompile(`%[-+# 0-9.]*(?:\[([0-9]+)\])?([a-zA-Z])`)
	// quotedOperand matches shell.Word, and a name that promises words that are already quoted, such as targetArgs.
	quotedOperand = regexp.MustCompile(`^shell\.Word\(|^[\w.]*Args(\(|$)`)
)

// template returns a concatenation as a format, and the operands that are not literals.
func template(e ast.Expr) (format string, operands []ast.Expr) {
	switch e := e.(type) {
	case *ast.BasicLit:
		return constantText(e), nil
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			left, first := template(e.X)
			right, second := template(e.Y)
			return left + right, append(first, second...)
		}
	}
	return "%s", []ast.Expr{e}
}

// unquotedOperands returns the operands that a format puts into a command as text, without quoting them.
func unquotedOperands(format string, operands []ast.Expr) (found []ast.Expr) {
	commands, next := printedCommand.FindAllStringIndex(format, -1), 0
	for _, at := range placeholder.FindAllStringSubmatchIndex(format, -1) {
		if at[2] >= 0 {
			number, _ := strconv.Atoi(format[at[2]:at[3]]) // The pattern admits only digits.
			next = number - 1
		}
		isInCommand := slices.ContainsFunc(commands, func(span []int) bool { return span[0] <= at[0] && at[0] < span[1] })
		isText := strings.Contains("svq", format[at[4]:at[5]])
		if isInCommand && isText && next < len(operands) && !quotedOperand.MatchString(types.ExprString(operands[next])) {
			found = append(found, operands[next])
		}
		next++
	}
	return found
}

func unquotedAdvice(s *source) (found []string) {
	note := func(operands []ast.Expr) {
		for _, e := range operands {
			found = append(found, fmt.Sprintf("%s: %s", s.at(e.Pos()), types.ExprString(e)))
		}
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			for i, argument := range n.Args {
				note(unquotedOperands(constantText(argument), n.Args[i+1:]))
			}
		case *ast.BinaryExpr:
			if !placeholder.MatchString(constantText(n)) {
				note(unquotedOperands(template(n)))
			}
		}
		return true
	})
	return slices.Compact(found)
}

func TestPrintedCommandsQuoteTheirWords(t *testing.T) {
	var found []string
	for _, s := range sources(t) {
		// These have the word "oarlock" in titles and names, or print only for developers.
		exempt := []string{"test/...", "cmd/oarlock/internal/demo", "cmd/oarlock/internal/authority"}
		isExempt := slices.ContainsFunc(exempt, func(p string) bool { return fits(p, s.pkg) }) || s.path == "internal/node/cluster_name.go"
		if !s.test && !isExempt {
			found = append(found, unquotedAdvice(s)...)
		}
	}
	report(t, "pass these through shell.Word, so that the command can be pasted", found)

	for expression, want := range map[string]int{
		"f(\"%d: run `oarlock join %s %d` in %s\", n, path, id, dir)":      1,
		"f(\"%s: run `oarlock join %[1]s`\", path)":                        1,
		"f(\"%s: run `oarlock join %s`\", path, shell.Word(path))":         0,
		"\"run chmod -R u+rwX \" + dir":                                    1,
		"\"see `oarlock status \" + g.targetArgs() + \"`, or \" + another": 0,
	} {
		require.Len(t, unquotedAdvice(parseSource(t, "a.go", "package a\n\nvar _ = "+expression)), want, expression)
	}
}

package rules

import (
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// textSearchers lists the files that may search the text of a message, each with its reason.
var textSearchers = map[string]string{
	"internal/wire/kinds_previous.go": "a server of 0.11.0 sends no kinds",

	// Errors of others, which have no type.
	"internal/apply/inspection.go":         "Go's runtime",
	"internal/store/pebblefence/errors.go": "Pebble",
	"internal/store/storedir/lock.go":      "Pebble",
	"persistentlog/pebblelog/locator.go":   "Pebble",
	"internal/system/errno/errno.go":       "the operating system, through a transport's status",
	"bindings/python/oarlock/_blocking.py": "Python's threading",

	// Only a text passes through the application's code, a replicated result or the C interface.
	"internal/apply/admission.go":            "the refusal of a state machine in any language",
	"monitor/private.go":                     "removes the application's texts",
	"capi/kv.c":                              "an exception of C++",
	"bindings/python/oarlock/_connection.py": "a replicated result",
	"bindings/python/oarlock/_replica.py":    "a replicated result",
	"bindings/python/oarlock/_feed.py":       "the outage of a feed, for the log",

	// These only reword a message.
	"internal/wire/errors.go":                       "adds a missing prefix",
	"internal/store/storedir/fence.go":              "adds a missing prefix",
	"bindings/python/oarlock/_values/_generated.py": "adds a missing prefix",
	"bindings/python/oarlock/_errors.py":            "translates advice",
}

// checksOfMessages matches the code that tests or measures oarlock, and therefore reads its messages.
var checksOfMessages = regexp.MustCompile(`^(test|sim|bench|examples|scripts|internal/compat)/|(^|/)\w*tests?/|/_testing/|_test\.go$`)

var (
	searchFunction = regexp.MustCompile(`^(Contains|HasPrefix|HasSuffix|Index|LastIndex|Cut|CutPrefix|CutSuffix|MatchString|FindString\w*)$`)
	// messageName matches the usual names of a variable or a field that holds a message.
	messageName = regexp.MustCompile(`(?i)^(problem|trouble|note|report|reason|refusal|message|failure|wrong|why|error|fenced|replayDiffers)s?$`)
)

// isMessage reports whether an expression holds the text of a message. derived has the variables that were set to one.
func isMessage(e ast.Expr, derived map[string]bool) bool {
	switch e := e.(type) {
	case *ast.Ident:
		return derived[e.Name] || messageName.MatchString(e.Name)
	case *ast.SelectorExpr:
		return messageName.MatchString(e.Sel.Name) || e.Sel.Name == "Text"
	case *ast.IndexExpr:
		return isMessage(e.X, derived)
	case *ast.CallExpr:
		name := types.ExprString(e.Fun)
		takesMessage := slices.ContainsFunc(e.Args, func(arg ast.Expr) bool { return types.ExprString(arg) == "err" || isMessage(arg, derived) })
		return strings.HasSuffix(name, ".Error") || takesMessage && name != "len"
	}
	return false
}

// isWords reports whether an expression is a literal with several words.
func isWords(e ast.Expr) bool { return strings.Contains(constantText(e), " ") }

// noteMessages adds the variables to derived that a node sets to an error's text, or to each element of a list of messages.
func noteMessages(node ast.Node, derived map[string]bool) {
	switch n := node.(type) {
	case *ast.AssignStmt:
		for i, value := range n.Rhs {
			if strings.HasSuffix(types.ExprString(value), ".Error()") {
				derived[types.ExprString(n.Lhs[i])] = true
			}
		}
	case *ast.RangeStmt:
		if n.Value != nil && isMessage(n.X, nil) {
			derived[types.ExprString(n.Value)] = true
		}
	case *ast.CallExpr:
		if len(n.Args) != 2 || !isMessage(n.Args[0], nil) {
			return
		}
		if each, ok := n.Args[1].(*ast.FuncLit); ok && len(each.Type.Params.List) > 0 && len(each.Type.Params.List[0].Names) > 0 {
			derived[each.Type.Params.List[0].Names[0].Name] = true
		}
	}
}

// searchesText reports whether a node searches a message, or compares one with fixed words. It may take the first line.
func searchesText(node ast.Node, derived map[string]bool) bool {
	switch n := node.(type) {
	case *ast.CallExpr:
		f, ok := n.Fun.(*ast.SelectorExpr)
		if !ok || !searchFunction.MatchString(f.Sel.Name) || len(n.Args) == 0 || types.ExprString(f.X) == "slices" {
			return false
		}
		return isMessage(n.Args[0], derived) && constantText(n.Args[len(n.Args)-1]) != "\n"
	case *ast.BinaryExpr:
		isComparison := n.Op == token.EQL || n.Op == token.NEQ
		return isComparison && isMessage(n.X, derived) && isWords(n.Y)
	}
	return false
}

func textSearchesInGo(s *source) (found []string) {
	for _, declaration := range s.file.Decls {
		derived := make(map[string]bool)
		for node := range ast.Preorder(declaration) {
			noteMessages(node, derived)
			if searchesText(node, derived) {
				found = append(found, s.at(node.Pos()))
			}
		}
	}
	return found
}

const scriptMessage = `(str\((err|error|exc)\w*\)|text_of\(\w+\)|last_error\(\)|\b(problem|trouble|note|reason|refusal|defect|sentence|message)\b|` +
	`\b(error|failure|event)\.text\b)`

var (
	// searchInPython matches a search by an operator, by a method or with a pattern.
	searchInPython = regexp.MustCompile(`(["']|\b[A-Z_]{2,}) (not )?in ` + scriptMessage + `|` +
		scriptMessage + `( :=.*\))?\.(startswith|endswith|find|r?partition)\(|\.(search|match|fullmatch)\((.*, )?` + scriptMessage)
	searchInC = regexp.MustCompile(`\bstrstr\(|what\(\)\)?\.find\(`)
	// searchIn has a pattern for each language but Go.
	searchIn = map[string]*regexp.Regexp{
		".py": searchInPython, ".c": searchInC, ".h": searchInC, ".hpp": searchInC,
		".js": regexp.MustCompile(scriptMessage + `\.(includes|startsWith|endsWith|indexOf|match|search)\(|\.test\([\w.]*` + scriptMessage),
		".sh": regexp.MustCompile(`\b(oarlock |kubectl logs|journalctl).*\| *grep`),
	}
)

func textSearchesInScript(name, content string) (found []string) {
	for i, line := range strings.Split(content, "\n") {
		if searchIn[path.Ext(name)].MatchString(line) {
			found = append(found, name+":"+strconv.Itoa(i+1))
		}
	}
	return found
}

func TestNoCodeSearchesTheTextOfAMessage(t *testing.T) {
	searches := make(map[string][]string)
	for _, s := range sources(t) {
		if !checksOfMessages.MatchString(s.path) {
			searches[s.path] = textSearchesInGo(s)
		}
	}
	walk(t, func(name, full string) {
		if searchIn[path.Ext(name)] != nil && !checksOfMessages.MatchString(name) {
			content, err := os.ReadFile(full)
			require.NoError(t, err)
			searches[name] = textSearchesInScript(name, string(content))
		}
	})
	var needless []string
	for name := range textSearchers {
		if len(searches[name]) == 0 {
			needless = append(needless, name)
		}
		delete(searches, name)
	}
	report(t, "this code searches a message: give the message a wire.Kind, or use errors.Is",
		slices.Sorted(slices.Values(slices.Concat(slices.Collect(maps.Values(searches))...))))
	report(t, "these files search no message any more: delete them from textSearchers", needless)
}

func TestSearchRuleTellsMessagesFromOtherTexts(t *testing.T) {
	for code, searches := range map[string]bool{
		`_ = strings.Contains(err.Error(), "is ahead")`:                                                true,
		`_ = strings.HasSuffix(reasonOf(err), words)`:                                                  true,
		`_ = pattern.MatchString(g.Fenced)`:                                                            true,
		`_ = err.Error() == "not found"`:                                                               true,
		`text := err.Error(); _ = strings.Contains(text, "escape")`:                                    true,
		`for _, p := range s.Troubles { _ = strings.HasPrefix(p, "shutting") }`:                        true,
		`_ = slices.ContainsFunc(s.Notes, func(s string) bool { return strings.HasPrefix(s, words) })`: true,
		`line, _, _ := strings.Cut(err.Error(), "\n")`:                                                 false,
		`_ = strings.HasPrefix(name, "full-") || problem == ""`:                                        false,
		`_ = old.Error() == err.Error()`:                                                               false,
	} {
		require.Equal(t, searches, len(textSearchesInGo(parseSource(t, "a.go", "package a\nfunc f() { "+code+" }"))) > 0, code)
	}
	for _, c := range [][3]string{
		{"a.py", `if _BOOTSTRAP in problem:`, `for problem in problems:`},
		{"a.py", `if "lock" not in str(error):`, `if "." in str(name):`},
		{"a.py", `event.text.startswith("resolved")`, `path.startswith("state")`},
		{"a.js", `member.defect.includes("down")`, `r.new.includes(member.id)`},
		{"a.c", `strstr(text, "too large")`, `strcmp(name, "kv")`},
		{"a.sh", `oarlock status | grep -q damaged`, `grep -q id cluster.toml`},
	} {
		require.Equal(t, []string{c[0] + ":1"}, textSearchesInScript(c[0], c[1]+"\n"+c[2]))
	}
}

// Programs of 0.11.0 search today's messages for these words. A gap says that the message must begin with them.
func TestMessagesKeepTheWordsThatThePreviousReleaseSearchesFor(t *testing.T) {
	texts := make(map[string]string)
	for _, s := range sources(t) {
		if strings.HasPrefix(s.path, "internal/") && !s.test {
			texts[s.path] = messageTexts(s)
		}
	}
	for _, kept := range []struct{ file, words string }{
		{"internal/node/damage.go", gap + "the store is damaged; the server replaces it at its next start"},
		{"internal/node/shardhost/steps.go", "cannot " + gap + " group " + gap + ":"},
		{"internal/replica/backup_rollback.go", "is ahead of the cluster"},
		{"internal/replica/backup_rollback.go", "the backup was made by application"},
		{"internal/replica/seal_findings.go", "a rollback could not confirm that Restore has emptied the state machine"},
		{"internal/replica/upgrade_level.go", "raise group 1 first"},
		{"internal/replica/upgrade_reports.go", "it is unreachable or has stopped"},
		{"internal/restore/reports.go", gap + "a backup was restored without "},
		{"internal/wire/checks.go", "this server is quarantined"},
		{"internal/wire/early_writes.go", "to a table that is not active yet"},
		{"internal/wire/invitation.go", "oarlock bootstrap"},
	} {
		require.True(t, strings.Contains(texts[kept.file], kept.words), "%s must keep the words %q", kept.file, kept.words)
	}
}

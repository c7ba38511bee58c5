package rules

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// troubleshootingPage quotes the program's messages, so that users can search for them.
const troubleshootingPage = "docs/failures/messages.md"

// foreignMessages are quoted on the page and come from the operating system or Go's standard library.
var foreignMessages = []string{"no space left on device", "private key does not match"}

var (
	quotedCode = regexp.MustCompile("`([^`]+)`")
	// fmtVerb matches a placeholder in a format string.
	fmtVerb = regexp.MustCompile(`%[-+# 0]*[0-9.*]*[a-zA-Z]`)
	number  = regexp.MustCompile(`[0-9]+`)
	// logMessage matches the message field of a log line.
	logMessage = regexp.MustCompile(`^msg="(.*)"$`)
	// notMessage matches command lines and settings.
	notMessage = regexp.MustCompile(`^(oarlock|ping|ulimit) |^--| = `)
)

// quotedMessages returns the messages that a page quotes. A message is a code span of several words that is neither a
// command nor a setting.
func quotedMessages(page string) (quoted []string) {
	for _, m := range quotedCode.FindAllStringSubmatch(page, -1) {
		if strings.Contains(m[1], " ") && !notMessage.MatchString(m[1]) {
			quoted = append(quoted, logMessage.ReplaceAllString(m[1], "$1"))
		}
	}
	return quoted
}

// gap replaces each variable part of a message.
const gap = "\x00"

// constantText is the text of an expression, with a gap for each part that is not a string constant.
func constantText(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(e.Value); err == nil && e.Kind == token.STRING {
			return text
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			return constantText(e.X) + constantText(e.Y)
		}
	case *ast.ParenExpr:
		return constantText(e.X)
	}
	return gap
}

// messageTexts returns all texts that a file can print, with gaps for what varies.
func messageTexts(s *source) string {
	var all strings.Builder
	ast.Inspect(s.file, func(n ast.Node) bool {
		switch e := n.(type) {
		case *ast.BinaryExpr, *ast.BasicLit:
			all.WriteString(gap + fmtVerb.ReplaceAllString(constantText(e.(ast.Expr)), gap))
		}
		return true
	})
	return all.String()
}

// missingMessages returns the quoted messages that contain a fragment that is not in texts. "…" and numbers separate
// the fragments.
func missingMessages(quoted []string, texts string) (missing []string) {
	for _, q := range quoted {
		for part := range strings.SplitSeq(number.ReplaceAllString(q, "…"), "…") {
			if !strings.Contains(texts, strings.TrimSpace(part)) {
				missing = append(missing, q)
				break
			}
		}
	}
	return missing
}

func TestMessagesOnTheTroubleshootingPageExist(t *testing.T) {
	var texts strings.Builder
	for _, s := range sources(t) {
		if !s.test && !strings.HasPrefix(s.path, "sim/") && !strings.HasPrefix(s.path, "bench/") {
			texts.WriteString(messageTexts(s))
		}
	}
	all := documents(t)
	_, withFile, found := strings.Cut(all["docs/reference/starting.md"], "# Messages of servers with a file")
	require.True(t, found)
	withFile, _, _ = strings.Cut(withFile, "\n#")
	quoted := quotedMessages(all[troubleshootingPage] + withFile)
	require.Greater(t, len(quoted), 50)
	quoted = slices.DeleteFunc(quoted, func(q string) bool { return slices.Contains(foreignMessages, q) })
	require.Empty(t, missingMessages(quoted, texts.String()),
		"%s quotes messages that the source does not have any more: quote what is printed now", troubleshootingPage)
}

func TestMessageRuleFindsMessagesThatTheSourceLacks(t *testing.T) {
	quoted := quotedMessages("| `disk full: free … on …` | run `oarlock status` or set `a = 1` | `stopped at 812` | `no leader here` |")
	require.Equal(t, []string{"disk full: free … on …", "stopped at 812", "no leader here"}, quoted)
	s := parseSource(t, "a.go", "package a\nvar x = f(\"disk full: \" +\n\t\"free %s on %s\", \"stopped at %d\") + y + \"no leader\"\n")
	require.Equal(t, []string{"no leader here"}, missingMessages(quoted, messageTexts(s)))
	require.Equal(t, quoted, missingMessages(quoted, ""))
}

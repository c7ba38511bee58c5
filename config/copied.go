package config

import (
	"bytes"

	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/oarlock/oarlock/internal/node"
)

// markCopied records the current value of a setting as copied.
func (c *Config) markCopied(key string) {
	if s := settingsByName[key]; s.field != nil {
		if c.copied == nil {
			c.copied = make(map[string]string)
		}
		c.copied[key] = formatValue(s.kind, s.field(c))
	}
}

// assignment is the place of one key and its value in a file.
type assignment struct {
	key    string
	text   unstable.Range
	marked bool
}

// resolveCopied returns content without each marked line whose key an unmarked line sets too, and the keys of the
// marked lines that remain. It replaces a line with spaces, so that errors keep their positions.
func resolveCopied(content []byte) (_ []byte, copiedKeys []string) {
	assignments, ownKeys := findAssignments(content), make(map[string]bool)
	for _, a := range assignments {
		ownKeys[a.key] = ownKeys[a.key] || !a.marked
	}
	content = bytes.Clone(content)
	for _, a := range assignments {
		switch {
		case !a.marked:
		case !ownKeys[a.key]:
			copiedKeys = append(copiedKeys, a.key)
		default:
			text := content[a.text.Offset:][:a.text.Length]
			for i := range text {
				if text[i] != '\n' {
					text[i] = ' '
				}
			}
		}
	}
	return content, copiedKeys
}

// findAssignments returns the assignments up to the first syntax error, which the strict parser reports later.
func findAssignments(content []byte) (found []assignment) {
	var parser unstable.Parser
	parser.Reset(content)
	for table := ""; parser.NextExpression(); {
		expression := parser.Expression()
		key, _ := joinKey(expression.Key())
		if expression.Kind != unstable.KeyValue {
			table = key + "."
			continue
		}
		marked := lineAbove(content, int(expression.Raw.Offset)) == node.CopiedMark && node.IsSharedSetting(table+key)
		found = append(found, assignment{key: table + key, text: expression.Raw, marked: marked})
	}
	return found
}

// lineAbove returns the line before the one that has the offset, without the space around it.
func lineAbove(content []byte, offset int) string {
	before := content[:max(bytes.LastIndexByte(content[:offset], '\n'), 0)]
	return string(bytes.TrimSpace(before[bytes.LastIndexByte(before, '\n')+1:]))
}

package config

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/oarlock/oarlock/raft"
)

// keyValue is one assignment in the file.
type keyValue struct {
	key   string // The key, including its table.
	kind  unstable.Kind
	value string
	line  int
}

// plainValue returns the value. It converts TOML's other integer forms, such as +1, 0x10 and 1_000, to plain decimal.
func (p keyValue) plainValue() string {
	if p.kind != unstable.Integer {
		return p.value
	}
	n, err := strconv.ParseInt(p.value, 0, 64)
	if err != nil {
		return p.value // This cannot happen: the strict parser has already rejected invalid integers.
	}
	return strconv.FormatInt(n, 10)
}

// read fills in c from the contents of a file. The error lists every problem that it found.
func (c *Config) read(content []byte) error { return c.readWith(content, c.setFromFile) }

// keySetter stores one assignment of a file. It returns an error message, or "" on success.
type keySetter func(key string, p keyValue) (wrong string)

func (c *Config) readWith(content []byte, set keySetter) error {
	content, mistake := decodeText(content)
	if mistake != nil {
		mistake.File = c.path
		return mistake
	}
	content, copiedKeys := resolveCopied(content)
	// Run the strict parser first. Unlike the syntax tree, it enforces all of TOML's rules, such as no duplicate keys or tables.
	var whole map[string]any
	if err := toml.Unmarshal(content, &whole); err != nil {
		if syntax, ok := errors.AsType[*toml.DecodeError](err); ok {
			line, column := syntax.Position()
			return &Error{File: c.path, Line: line, Text: describeSyntaxError(strings.TrimPrefix(syntax.Error(), "toml: "), content, line, column)}
		}
		return &Error{File: c.path, Text: strings.TrimPrefix(err.Error(), "toml: ")}
	}
	top, members, err := c.collectPairs(content)
	if err != nil {
		return err
	}
	if len(members) > membersMax {
		return tooManyMembers(c.path, len(members))
	}
	var wrong []error
	for _, p := range top {
		var text string
		switch {
		case p.key == "member" || strings.HasPrefix(p.key, "member."):
			text = "write each member as [[member]], in double brackets"
		case p.key != manualFinalize:
			text = set(p.key, p)
		case !c.wasWrittenByOarlock(content, p.line):
			text = refuseManualFinalize(p.value)
		}
		if text != "" {
			wrong = append(wrong, &Error{File: c.path, Line: p.line, Key: p.key, Text: text})
		}
	}
	for _, m := range members {
		wrong = append(wrong, c.readMember(m, set)...)
	}
	c.markEmptiedRights(content, whole["rights"])
	for _, key := range copiedKeys {
		c.markCopied(key)
	}
	return errors.Join(wrong...)
}

// memberTable is one [[member]] of the file.
type memberTable struct {
	line  int
	pairs []keyValue
}

// collectPairs returns the assignments in the file. It walks the syntax tree, because only the tree has line numbers.
func (c *Config) collectPairs(content []byte) (top []keyValue, members []memberTable, err error) {
	var parser unstable.Parser
	parser.Reset(content)
	lineOf := func(offset int) int { return 1 + bytes.Count(content[:offset], []byte("\n")) }
	table, inMember := "", false
	for parser.NextExpression() {
		node := parser.Expression()
		key, offset := joinKey(node.Key())
		switch node.Kind {
		case unstable.Table:
			table, inMember = key+".", key == "member.tags" && len(members) > 0
		case unstable.ArrayTable:
			table, inMember = key+".", true
			if key != "member" {
				return nil, nil, &Error{File: c.path, Line: lineOf(offset), Key: key, Text: "only [[member]] may use double brackets"}
			}
			members = append(members, memberTable{line: lineOf(offset)})
		case unstable.KeyValue:
			if inline, ok := inlineMembers(table+key, node.Value(), lineOf); ok {
				members = append(members, inline...)
				continue
			}
			found := appendPairs(nil, table, node, lineOf)
			if inMember {
				last := &members[len(members)-1]
				last.pairs = append(last.pairs, found...)
			} else {
				top = append(top, found...)
			}
		}
	}
	if err := parser.Error(); err != nil {
		return nil, nil, &Error{File: c.path, Text: err.Error()}
	}
	return top, members, nil
}

// appendPairs appends one assignment. For an inline table, such as timing = {close_timeout = "5s"}, it appends each
// key.
func appendPairs(pairs []keyValue, table string, node *unstable.Node, lineOf func(int) int) []keyValue {
	key, offset := joinKey(node.Key())
	value := node.Value()
	if value.Kind == unstable.Array {
		kind, list := joinStrings(value)
		return append(pairs, keyValue{key: table + key, kind: kind, value: list, line: lineOf(offset)})
	}
	if value.Kind != unstable.InlineTable {
		return append(pairs, keyValue{key: table + key, kind: value.Kind, value: string(value.Data), line: lineOf(offset)})
	}
	for inner := value.Children(); inner.Next(); {
		pairs = appendPairs(pairs, table+key+".", inner.Node(), lineOf)
	}
	return pairs
}

// joinStrings returns an array's strings in the format of Set. The returned kind is Array only if all elements are
// strings.
func joinStrings(value *unstable.Node) (unstable.Kind, string) {
	var names []string
	for element := value.Children(); element.Next(); {
		name := string(element.Node().Data)
		if element.Node().Kind != unstable.String || strings.Contains(name, ",") || strings.TrimSpace(name) == "" {
			return unstable.Invalid, ""
		}
		names = append(names, name)
	}
	return unstable.Array, strings.Join(names, ", ")
}

// inlineMembers reads the form that some TOML libraries write instead of [[member]]: member = [{id = 1, …}, {id = 2,
// …}].
func inlineMembers(key string, value *unstable.Node, lineOf func(int) int) (members []memberTable, ok bool) {
	if key != "member" || value.Kind != unstable.Array {
		return nil, false
	}
	for element := value.Children(); element.Next(); {
		if element.Node().Kind != unstable.InlineTable {
			return nil, false
		}
		m := memberTable{}
		for inner := element.Node().Children(); inner.Next(); {
			m.pairs = appendPairs(m.pairs, "member.", inner.Node(), lineOf)
		}
		if len(m.pairs) > 0 {
			m.line = m.pairs[0].line
		}
		members = append(members, m)
	}
	return members, true
}

// joinKey joins the parts of a dotted key, and returns the offset of the first part.
func joinKey(parts unstable.Iterator) (key string, offset int) {
	var names []string
	for parts.Next() {
		node := parts.Node()
		if len(names) == 0 {
			offset = int(node.Raw.Offset)
		}
		names = append(names, string(node.Data))
	}
	return strings.Join(names, "."), offset
}

// readMember reads one [[member]] table. The id does not have to be its first key.
func (c *Config) readMember(m memberTable, set keySetter) []error {
	var wrong []error
	fail := func(line int, key, text string) {
		wrong = append(wrong, &Error{File: c.path, Line: line, Key: key, Text: text})
	}
	var id uint64
	for _, p := range m.pairs {
		if p.key != "member.id" {
			continue
		}
		n, err := strconv.ParseUint(p.plainValue(), 10, 64)
		if p.kind == unstable.String && err == nil && n > 0 {
			fail(p.line, p.key, fmt.Sprintf("an id must be a positive whole number, without quotes: write id = %d", n))
			return wrong
		}
		if p.kind != unstable.Integer || err != nil || n == 0 {
			fail(p.line, p.key, "an id must be a positive whole number")
			return wrong
		}
		id = n
		if other, taken := c.lines[memberKey(raft.ServerID(id), "id")]; taken {
			fail(p.line, p.key, fmt.Sprintf("member %d is already defined on line %d: give each server a unique id", id, other))
			return wrong
		}
		c.lines[memberKey(raft.ServerID(id), "id")] = p.line
	}
	if id == 0 {
		fail(m.line, "member", "has no id")
		return wrong
	}
	c.Members = append(c.Members, Member{ID: raft.ServerID(id), Founder: true})
	for _, p := range m.pairs {
		if p.key == "member.id" {
			continue
		}
		if text := set(memberKey(raft.ServerID(id), strings.TrimPrefix(p.key, "member.")), p); text != "" {
			fail(p.line, p.key, text)
		}
	}
	return wrong
}

func memberKey(id raft.ServerID, name string) string {
	return "member." + strconv.FormatUint(uint64(id), 10) + "." + name
}

// setFromFile checks the type of a value and then sets the key. It returns an error message, or "" on success.
func (c *Config) setFromFile(key string, p keyValue) (wrong string) {
	if _, ok := startKeys[p.key]; ok {
		return "unknown key; only the settings file of a start from a list may have it"
	}
	if k, ok := parseProfileKey(key); ok {
		return c.setProfileFromFile(key, k, p)
	}
	s, _, wrong := c.findField(key, true)
	if wrong != "" {
		return wrong
	}
	ok := p.kind == unstable.String
	switch s.kind {
	case Flag:
		ok = p.kind == unstable.Bool
	case Count:
		ok = p.kind == unstable.Integer
	case Size:
		ok = p.kind == unstable.Integer || p.kind == unstable.String
	case List:
		ok = p.kind == unstable.Array
	}
	if !ok && key == "timing.early_elections" {
		return `must be written as "on" or "off"`
	}
	if !ok {
		wrong = "must be written as " + exampleValues[s.kind]
		if p.kind == unstable.String && (s.kind == Count || s.kind == Flag) {
			wrong += ", without quotes"
		}
		return wrong
	}
	// Reject a duplicate key. The TOML parser misses it if it is quoted, as in "timing.close_timeout", because TOML treats
	// that as a different key.
	if line := c.lines[key]; line > 0 {
		return fmt.Sprintf("is already set on line %d", line)
	}
	if wrong := c.set(key, p.plainValue()); wrong != "" {
		return wrong
	}
	c.lines[key] = p.line
	return ""
}

var exampleValues = map[Kind]string{
	Text:     `a string, like "pebble"`,
	Size:     `a size, like "64 MiB"`,
	Duration: `a duration, like "300ms"`,
	Count:    `a whole number, like 256`,
	Flag:     `true or false`,
	List:     `a list of names without commas, like ["one", "two"]`,
}

package config

import (
	"maps"
	"slices"

	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/text/spelling"
)

// startKeys are the keys that only a settings file may have. They stand for options of a start, so Config has no fields for
// them, and Encode never writes them: earlier releases could not read the result.
var startKeys = map[string]Kind{
	"cluster.name":         Text,
	"start.no_bootstrap":   Flag,
	"start.from_backup":    Text,
	"start.partial":        Flag,
	"start.until":          Text,
	"member.replace_store": Text,
}

func init() { node.ParseSettings = parseSettings }

func parseSettings(path string, content []byte) (values map[string]string, lines map[string]int, err error) {
	c := Default()
	c.path, values = path, make(map[string]string)
	set := func(key string, p keyValue) string { return c.setFromSettings(key, p, values) }
	if err := c.readWith(content, set); err != nil {
		return nil, nil, shorten(path, err)
	}
	for _, m := range c.Members {
		delete(c.lines, memberKey(m.ID, "id"))
	}
	for key := range c.lines {
		if _, ofStart := values[key]; ofStart {
			continue
		}
		if values[key], err = c.Value(key); err != nil {
			return nil, nil, err
		}
	}
	return values, c.lines, nil
}

// setFromSettings is like setFromFile, but stores the value of one of startKeys in start.
func (c *Config) setFromSettings(key string, p keyValue, start map[string]string) (wrong string) {
	if _, ok := startKeys[p.key]; !ok {
		_, isSetting := findSetting(p.key)
		if _, isProfile := parseProfileKey(key); isSetting || isProfile {
			return c.setFromFile(key, p)
		}
		return "unknown key" + spelling.DidYouMean(p.key, append(keyNames(), slices.Sorted(maps.Keys(startKeys))...))
	}
	isFlag := startKeys[p.key] == Flag
	isPoint := key == "start.until" && (p.kind == unstable.Integer || p.kind == unstable.DateTime)
	switch {
	case isFlag && p.kind != unstable.Bool:
		return "must be written as true or false, without quotes"
	case !isFlag && !isPoint && p.kind != unstable.String:
		return "must be written as a string, in quotes"
	case c.lines[key] > 0:
		return "is set twice"
	}
	start[key], c.lines[key] = p.plainValue(), p.line
	return ""
}

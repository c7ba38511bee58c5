package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Profile is the name and the tags of a member. See server.Profile.
type Profile = server.Profile

// podProfile is the key in Config.profiles for the [pod] table.
const podProfile raft.ServerID = 0

// Profile returns the name, the tags and the mark that the configuration gives a member. To change them, call Set with keys
// such as "member.2.name", "member.2.tags.api" and "member.2.spare"; an empty value removes a tag. The caller owns the result.
func (c *Config) Profile(id raft.ServerID) Profile {
	p := c.nameAndTags(id)
	if slices.ContainsFunc(c.Members, func(m Member) bool { return m.ID == id && m.Spare }) {
		p.Mark = server.MarkSpare
	}
	return p
}

func (c *Config) nameAndTags(id raft.ServerID) Profile {
	if p, set := c.profiles[id]; set || !c.inPod() {
		return p.Clone()
	}
	p := c.profiles[podProfile].Clone()
	p.Name = c.expand(p.Name, id)
	for key, value := range p.Tags {
		p.Tags[key] = c.expand(value, id)
	}
	return p
}

// profileKey is a key such as "member.2.name", "member.2.tags.api" or "pod.tags.api".
type profileKey struct {
	id    raft.ServerID
	field string // "name", "tags", or "tags." and the key of a tag
}

func parseProfileKey(key string) (k profileKey, ok bool) {
	if rest, ofMember := strings.CutPrefix(key, "member."); ofMember {
		number, field, _ := strings.Cut(rest, ".")
		id, err := strconv.ParseUint(number, 10, 64)
		k, ok = profileKey{raft.ServerID(id), field}, err == nil && id != 0
	} else {
		k.field, ok = strings.CutPrefix(key, "pod.")
	}
	return k, ok && (k.field == "name" || k.field == "tags" || strings.HasPrefix(k.field, "tags."))
}

const tagsAdvice = `must be a table of strings, like { api = "10.0.0.7:8080" }`

// setProfile is Config.set for a profileKey. It never modifies a map, because clones share them.
func (c *Config) setProfile(k profileKey, value string) (wrong string) {
	p := c.profiles[k.id].Clone()
	switch tag, isTag := strings.CutPrefix(k.field, "tags."); {
	case k.field == "name":
		p.Name = value
	case !isTag:
		var parsed map[string]map[string]string
		if err := toml.Unmarshal([]byte("tags = "+cmp.Or(value, "{}")), &parsed); err != nil || len(parsed) != 1 {
			return tagsAdvice
		}
		p.Tags = parsed["tags"]
	case value == "":
		delete(p.Tags, tag)
	case p.Tags == nil:
		p.Tags = map[string]string{tag: value}
	default:
		p.Tags[tag] = value
	}
	if err := p.Validate(); err != nil {
		return err.Error()
	}
	if k.id != podProfile && !slices.ContainsFunc(c.Members, func(m Member) bool { return m.ID == k.id }) {
		c.Members = append(c.Members, Member{ID: k.id, Founder: true})
	}
	profiles := map[raft.ServerID]Profile{}
	maps.Copy(profiles, c.profiles)
	profiles[k.id], c.profiles = p.Clone(), profiles
	return ""
}

// setProfileFromFile is Config.setFromFile for a profileKey.
func (c *Config) setProfileFromFile(key string, k profileKey, p keyValue) (wrong string) {
	switch line := c.lines[key]; {
	case k.field == "tags":
		return tagsAdvice
	case p.kind != unstable.String:
		return "must be written as a string, in quotes"
	case line > 0:
		return fmt.Sprintf("is already set on line %d", line)
	}
	c.lines[key] = p.line
	return c.setProfile(k, p.value)
}

// profileValue is Config.Value for a profileKey.
func (c *Config) profileValue(k profileKey) (string, error) {
	if _, err := c.Member(k.id); err != nil && k.id != podProfile {
		return "", err
	}
	switch p := c.profiles[k.id]; k.field {
	case "name":
		return p.Name, nil
	case "tags":
		return formatTags(p.Tags), nil
	default:
		return p.Tags[strings.TrimPrefix(k.field, "tags.")], nil
	}
}

// formatTags returns tags as an inline table, or "" if there are none.
func formatTags(tags map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(tags)) {
		literal := key
		if strings.Contains(key, ".") {
			literal = tomlLiteral(Text, key)
		}
		pairs = append(pairs, literal+" = "+tomlLiteral(Text, tags[key]))
	}
	if pairs == nil {
		return ""
	}
	return "{ " + strings.Join(pairs, ", ") + " }"
}

// encodeProfile writes the keys of a profile into the current table.
func (c *Config) encodeProfile(b *strings.Builder, id raft.ServerID) {
	p := c.profiles[id]
	if p.Name != "" {
		fmt.Fprintf(b, "name = %s\n", tomlLiteral(Text, p.Name))
	}
	if len(p.Tags) > 0 {
		fmt.Fprintf(b, "tags = %s\n", formatTags(p.Tags))
	}
}

// checkProfiles finds names that are used twice, and profiles that exceed the size limit when a pod's name is inserted.
func (c *Config) checkProfiles() (found []error) {
	if !c.inPod() && !c.profiles[podProfile].IsZero() {
		return []error{c.invalid("pod", "has a name or tags, but no volume and address: for a listed server, set them in its [[member]]")}
	}
	owners := make(map[string]raft.ServerID)
	for _, m := range c.Members {
		p, key := c.nameAndTags(m.ID), memberKey(m.ID, "name")
		if c.inPod() {
			key = "pod.name"
		}
		if err := p.Validate(); err != nil {
			return []error{c.invalid(key, "%v", err)}
		}
		if other := owners[p.Name]; other != 0 && p.Name != "" {
			found = append(found, c.invalid(key, "servers %d and %d have the same name, %q: give each its own", other, m.ID, p.Name))
		}
		owners[p.Name] = m.ID
	}
	return found
}

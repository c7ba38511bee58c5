package wire

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/oarlock/oarlock/raft"
)

// Profile is what a member announces about itself.
type Profile struct {
	Name string            `json:"name,omitempty" msgpack:"name,omitempty"`
	Tags map[string]string `json:"tags,omitempty" msgpack:"tags,omitempty"`
	Mark Mark              `json:"mark,omitempty" msgpack:"mark,omitempty"` // releases before 0.5.0 drop it
}

// ZoneTag is the tag that names a server's zone.
const ZoneTag = "zone"

// ZoneLoss says what the loss of one zone would stop, if all other servers were up.
type ZoneLoss struct {
	Zone          string          `json:"zone" msgpack:"zone"`
	Servers       []raft.ServerID `json:"servers" msgpack:"servers"`
	StoppedGroups []raft.GroupID  `json:"stopped_groups" msgpack:"stopped_groups"` // without the catalog, which stops with group 1, and shards
	StoppedShards int             `json:"stopped_shards" msgpack:"stopped_shards"`
}

// Mark gives a member a special task. It is not a tag, because programs may already use any key (design/members.md#profiles).
type Mark string

// The marks. Most members have none.
const (
	MarkSpare   Mark = "spare"
	MarkWitness Mark = "witness"
)

// The limits of a Profile.
const (
	ProfileBytesMax = 1024 // the maximum total size of the name, tag keys and tag values
	profileTagsMax  = 32
	tagKeyBytesMax  = 64
)

// IsZero reports whether there is no name, tag or mark.
func (p Profile) IsZero() bool { return p.Name == "" && len(p.Tags) == 0 && p.Mark == "" }

// Clone returns a copy that shares nothing with p. A copy without tags has a nil map.
func (p Profile) Clone() Profile {
	if p.Tags = maps.Clone(p.Tags); len(p.Tags) == 0 {
		p.Tags = nil
	}
	return p
}

// Validate returns an error if the profile exceeds a limit, or has a text that cannot be printed.
func (p Profile) Validate() error {
	size := len(p.Name)
	for key, value := range p.Tags {
		size += len(key) + len(value)
	}
	switch {
	case size > ProfileBytesMax:
		return fmt.Errorf("the name and the tags have %d bytes, but the maximum is %d: keep larger values in the state machine",
			size, ProfileBytesMax)
	case len(p.Tags) > profileTagsMax:
		return fmt.Errorf("there are %d tags, but the maximum is %d", len(p.Tags), profileTagsMax)
	case !isPrintable(p.Name):
		return fmt.Errorf("the name %q must be UTF-8 without control characters", p.Name)
	case len(p.Mark) > tagKeyBytesMax || strings.ContainsFunc(string(p.Mark), isNotForKeys): // A later release may have more marks.
		return fmt.Errorf("the mark %.80q is invalid: use %q, or no mark", p.Mark, MarkSpare)
	}
	for _, key := range slices.Sorted(maps.Keys(p.Tags)) {
		if key == "" || len(key) > tagKeyBytesMax || strings.ContainsFunc(key, isNotForKeys) {
			return fmt.Errorf("the key %q of a tag must have 1 to %d letters, digits, dots, hyphens or underscores", key, tagKeyBytesMax)
		}
		if !isPrintable(p.Tags[key]) {
			return fmt.Errorf("the value %q of the tag %s must be UTF-8 without control characters", p.Tags[key], key)
		}
	}
	return nil
}

func isPrintable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, unicode.IsControl)
}

func isNotForKeys(r rune) bool {
	return r >= utf8.RuneSelf || !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._-", r)
}

// CompareProfiles is a comparison function for sorting valid profiles. It returns 0 only if a and b are equal. The mark
// counts last, so that all releases agree on the order of names and tags.
func CompareProfiles(a, b Profile) int {
	if a.Name == b.Name && maps.Equal(a.Tags, b.Tags) {
		return cmp.Compare(a.Mark, b.Mark)
	}
	return slices.Compare(a.texts(), b.texts())
}

func (p Profile) texts() []string {
	texts := []string{p.Name}
	for _, key := range slices.Sorted(maps.Keys(p.Tags)) {
		texts = append(texts, key, p.Tags[key])
	}
	return texts
}

// ClientProfile is one member's Profile in a ClientStatus.
type ClientProfile struct {
	ID      uint64 `msgpack:"id"`
	Profile `msgpack:",inline"`
}

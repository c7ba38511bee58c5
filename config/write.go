package config

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/text/textfile"
	"github.com/oarlock/oarlock/raft"
)

// Generate returns the configuration of a new cluster on this machine. The servers are numbered from 1, listen on
// consecutive ports of 127.0.0.1 starting at portFirst, and use the data directories dir/1, dir/2 and so on. Nothing is
// written to disk: call Write, then Format for each member.
func Generate(members int, dir string, portFirst int) (*Config, error) {
	if members < 1 || members > 99 {
		return nil, fmt.Errorf("config: %d members: a new cluster must have 1 to 99 members; 3 or 5 is typical", members)
	}
	if portFirst < 1 || portFirst+members-1 > 65535 {
		return nil, fmt.Errorf("config: ports %d to %d are out of range: use ports from 1 to 65535", portFirst, portFirst+members-1)
	}
	c := Default()
	if _, err := rand.Read(c.Cluster[:]); err != nil {
		return nil, fmt.Errorf("config: cannot generate a random cluster id: %w", err)
	}
	for i := range members {
		c.Members = append(c.Members, Member{
			ID:      raft.ServerID(i + 1),
			Address: "127.0.0.1:" + strconv.Itoa(portFirst+i),
			Data:    filepath.Join(dir, strconv.Itoa(i+1)),
			Founder: true,
		})
	}
	return c, c.Validate()
}

// Write writes the configuration to a new file that only its owner can read. If the file exists, Write leaves it
// unchanged and the error matches fs.ErrExist.
func (c *Config) Write(path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return fmt.Errorf("config: %s exists; choose another name, or remove the file if no server was started with it: %w", path, err)
	}
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	err = errors.Join(c.Encode(file), file.Sync(), file.Close())
	if err != nil {
		return fmt.Errorf("config: %s: %w", path, errors.Join(err, os.Remove(path)))
	}
	named := c.encodesLogKind()
	c.setPath(path)
	if named {
		return c.Set("log.kind", c.Log.Kind) // The file now sets log.kind explicitly, so mark it as set in c too.
	}
	return nil
}

// Encode writes the configuration as TOML. Settings with their default value are written as comments.
func (c *Config) Encode(w io.Writer) error {
	var b strings.Builder
	b.WriteString("# An oarlock cluster. Every server reads the same file.\n")
	defaults := Default()
	table := ""
	for _, s := range settings {
		isUnusedHook := s.hidden && !c.keepsLevel
		if s.field == nil || isUnusedHook {
			continue
		}
		name, key, _ := strings.Cut(s.name, ".")
		if name != table {
			table = name
			fmt.Fprintf(&b, "\n[%s]\n", table)
		}
		value := formatValue(s.kind, s.field(c))
		line := key + " = " + tomlLiteral(s.kind, value)
		copied, wasCopied := c.copied[s.name]
		isChosenLog := s.name == "log.kind" && c.encodesLogKind()
		isListedFeed := s.name == "rights.feed" && c.Rights.Feed != nil
		explicit := isChosenLog || isListedFeed || c.namesLimit(s.name)
		if value == formatValue(s.kind, s.field(defaults)) && !explicit {
			line = "# " + line
		} else if wasCopied && value == copied {
			line = node.CopiedMark + "\n" + line
		}
		b.WriteString(line + "\n")
	}
	c.encodeProfile(&b, podProfile) // These keys land in [pod], the last table written above.
	for i := range c.Members {
		if !c.inPod() { // Write no members for a pod: it reads them from its volume.
			c.encodeMember(&b, i)
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// encodesLogKind reports whether Encode writes log.kind even if it has the default value. A new file always names the kind. If an
// existing file lacks the key, Encode does not add it, because the stores may use an older version's default kind.
func (c *Config) encodesLogKind() bool { return c.path == "" || c.namesLogKind() }

// AddMember adds a member with Founder = false to the configuration. If the configuration came from a file, AddMember
// also appends the member to the file.
func (c *Config) AddMember(m Member) error {
	m.Founder = false
	next := c.Clone()
	next.Members = append(next.Members, m)
	if err := next.Validate(); err != nil {
		return err
	}
	if c.path != "" {
		var b strings.Builder
		next.encodeMember(&b, len(next.Members)-1)
		file, err := os.OpenFile(c.fromOrigin(c.path), os.O_RDWR|os.O_APPEND, 0)
		if err != nil {
			return fmt.Errorf("config: %w", err)
		}
		if err := c.checkAppend(file, b.String()); err != nil {
			return errors.Join(err, file.Close())
		}
		_, err = file.WriteString(b.String())
		if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
			return fmt.Errorf("config: %s: %w", c.path, err)
		}
	}
	c.Members = next.Members
	return nil
}

// checkAppend returns an error if appending the text would make the file invalid. It reads the open file, because the
// path could meanwhile have become a link to a file that is not a configuration.
func (c *Config) checkAppend(file io.Reader, addition string) error {
	content, err := io.ReadAll(io.LimitReader(file, fileBytesMax))
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if textfile.IsUTF16(content) {
		err = errors.New("it is not in UTF-8")
	} else {
		_, err = Parse(c.path, append(content, addition...))
	}
	if err != nil {
		return &Error{
			File: c.path, Key: "member", Err: err,
			Text: fmt.Sprintf("cannot append a [[member]] to the file, which was not changed: %v; add the member by hand:\n%s", err, addition),
		}
	}
	return nil
}

// encodeMember writes one member.
func (c *Config) encodeMember(b *strings.Builder, i int) {
	fmt.Fprintf(b, "\n[[member]]\nid = %d\n", c.Members[i].ID)
	for _, s := range settings {
		if s.memberField == nil {
			continue
		}
		value := formatValue(s.kind, s.memberField(&c.Members[i]))
		if value != formatValue(s.kind, s.memberField(&Member{Founder: true})) {
			fmt.Fprintf(b, "%s = %s\n", strings.TrimPrefix(s.name, "member."), tomlLiteral(s.kind, value))
		}
	}
	c.encodeProfile(b, c.Members[i].ID)
}

// tomlLiteral formats a value as TOML.
func tomlLiteral(kind Kind, value string) string {
	switch kind {
	case Count, Flag:
		return value
	case List:
		var names []string
		for _, one := range strings.Split(value, ", ") {
			if one != "" {
				names = append(names, tomlLiteral(Text, one))
			}
		}
		return "[" + strings.Join(names, ", ") + "]"
	}
	var b strings.Builder
	b.WriteByte('"')
	for _, r := range value {
		switch {
		case r == '"' || r == '\\':
			b.WriteByte('\\')
			b.WriteRune(r)
		case r < 0x20 || r == 0x7f:
			fmt.Fprintf(&b, "\\u%04x", r)
		default:
			b.WriteRune(r)
		}
	}
	b.WriteByte('"')
	return b.String()
}

package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// joinedName is a file in the data directory of a server that was made to join a group that exists.
const joinedName = "joined"

const joinedText = "This server joins an existing cluster: it never bootstraps one, whatever the configuration says.\n"

// FormatJoining creates the store of a server that joins an existing cluster: a new member, or a member that has lost
// its disk, even if it was an initial member. The server then waits until it is added or its store is replaced
// (client.Client.ChangeMembership). If FormatJoining is interrupted, call it again. Format cannot finish an interrupted
// FormatJoining, because it rejects the partly formatted directory.
func (c *Config) FormatJoining(id raft.ServerID) error {
	m, err := c.Member(id)
	if err != nil {
		return err
	}
	if c.Log.Kind != LogMemory {
		if there, err := c.formatted(m); err != nil {
			return err
		} else if there {
			return c.format(m) // which says so
		}
	}
	if err := os.MkdirAll(c.DataDir(m), 0o700); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	// The mark is durable before there is a store: a store of a founder without it would found a second group.
	if err := writeDurably(filepath.Join(c.DataDir(m), joinedName), joinedText); err != nil {
		return err
	}
	return c.format(m)
}

// formatted reports whether there is a store that was formatted to its end.
func (c *Config) formatted(m Member) (bool, error) {
	return exists(filepath.Join(c.logDir(m), identityName))
}

// identityName is the file without which no log is a store (docs/format.md).
const identityName = "identity"

// joins reports whether a member's store was made by FormatJoining, or is to be.
func (c *Config) joins(m Member) (bool, error) {
	return exists(filepath.Join(c.DataDir(m), joinedName))
}

// mayFound refuses the directory that a FormatJoining has begun to make. Where it came to its end there is a store, and
// nothing to refuse.
func (c *Config) mayFound(m Member) error {
	begun, err := c.joins(m)
	if err != nil || !begun {
		return err
	}
	if made, err := c.formatted(m); err != nil || made {
		return err
	}
	return c.wrong(memberKey(m.ID, "data"), "`oarlock join` was interrupted in %s: run it again; or, to bootstrap a "+
		"new cluster with this server, remove the file %s from that directory first", c.DataDir(m), joinedName)
}

func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("config: %w", err)
	}
	return true, nil
}

// writeDurably writes and syncs a file and the directory that it is in.
func writeDurably(path, text string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	_, err = file.WriteString(text)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return fmt.Errorf("config: %s: %w", path, err)
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if runtime.GOOS != "windows" { // which has no such call, and logs names by itself
		err = dir.Sync()
	}
	if err = errors.Join(err, dir.Close()); err != nil {
		return fmt.Errorf("config: %s: %w", filepath.Dir(path), err)
	}
	return nil
}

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
		if err := c.takes(b.String()); err != nil {
			return err
		}
		file, err := os.OpenFile(c.path, os.O_WRONLY|os.O_APPEND, 0)
		if err != nil {
			return fmt.Errorf("config: %w", err)
		}
		_, err = file.WriteString(b.String())
		if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
			return fmt.Errorf("config: %s: %w", c.path, err)
		}
	}
	c.Members = next.Members
	return nil
}

// takes refuses what would spoil the file if it were written to its end.
func (c *Config) takes(addition string) error {
	content, err := os.ReadFile(c.path)
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if _, err := Parse(c.path, append(content, addition...)); err != nil {
		return &Error{
			File: c.path, Key: "member", Err: err,
			Text: fmt.Sprintf("cannot append a [[member]] to the file, which was not changed: %v; add the member by hand:\n%s", err, addition),
		}
	}
	return nil
}

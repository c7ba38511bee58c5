package secret

import (
	"fmt"
	"os"
	"slices"

	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/internal/text/textfile"
)

// The environment variables that have the text, and the path of a file with the text.
const (
	Variable     = "OARLOCK_SECRET"
	FileVariable = "OARLOCK_SECRET_FILE"
)

const (
	fileBytesMax = 4 << 10
	// revokedSuffix is appended to the path of the secret's file, to name a list of revoked names.
	revokedSuffix = ".revoked"
)

// Getenv reads a variable. The C library replaces it, because Go's copy of the environment lacks the host's later changes.
var Getenv = os.Getenv

// FromEnvironment returns nil if both variables are unset or empty.
func FromEnvironment() (*Secret, error) {
	switch text, path := Getenv(Variable), Getenv(FileVariable); {
	case text != "" && path != "":
		return nil, fmt.Errorf("$%s and $%s are both set; unset one of them", Variable, FileVariable)
	case text != "":
		return Parse(text, "$"+Variable)
	case path != "":
		return FromFile(path, "$"+FileVariable)
	}
	return nil, nil
}

// FromOption parses a program's option. If that is empty, it is like FromEnvironment.
func FromOption(text Text) (*Secret, error) {
	if text == "" {
		return FromEnvironment()
	}
	return Parse(string(text), "the program's option for the secret")
}

// FromFile reads a file. source names the setting that has the path.
func FromFile(path, source string) (*Secret, error) {
	if IsQuotedIn(path) {
		return nil, fmt.Errorf("%s must be the path of a file, but has the secret itself; put that into $%s", source, Variable)
	}
	revoked := workdir.Pin(path + revokedSuffix)
	path = workdir.Pin(path)
	content, err := workdir.Use(path, func(located string) ([]byte, error) { return smallfile.ReadAgain(located, fileBytesMax) })
	if err == nil {
		content, err = textfile.Decode(content)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the file of %s: %w", source, err)
	}
	s, err := Parse(string(content), fmt.Sprintf("the file %s (%s)", path, source))
	if err != nil {
		return nil, err
	}
	s.path, s.revoked = path, revoked
	return s, nil
}

// DescribeChange returns a note if the secret's file now has something else, and otherwise "". A file that is gone has not
// changed, because a program may delete it after the start.
func (s *Secret) DescribeChange() string {
	if info, err := workdir.Use(s.path, os.Stat); err != nil || !info.Mode().IsRegular() { // Opening a pipe would block.
		return ""
	}
	switch now, err := FromFile(s.path, "the secret"); {
	case err != nil:
		return fmt.Sprintf("the server still uses the secret from its start, but could not start again: %v", err)
	case !slices.Equal(now.IDs(), s.IDs()):
		return fmt.Sprintf("the file %s has changed, but the server still uses the old secret; restart it to use the new one", s.path)
	}
	return ""
}

// RevokedFile returns the path of the file of revoked names beside the secret's file, or "" if the secret is not from a file.
func (s *Secret) RevokedFile() string { return s.revoked }

package certs

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/textfile"
)

// Revocations returns the valid lines of the revocations in force, without comments. It reads no file.
func (f *Files) Revocations() []string { return f.revoked.current().lines }

// InheritRevocations appends the lines that this server lacks to its file, and puts them into force. The file thus stays
// the only source, and deleting a line from it lifts the revocation.
func (f *Files) InheritRevocations(lines []string) error {
	r := f.revoked
	r.readMu.Lock()
	defer r.readMu.Unlock()
	if err := r.reloadLocked(); err != nil {
		return err
	}
	own := r.current()
	var missing []string
	for _, line := range r.parse(r.path, strings.Join(lines, "\n")).lines {
		if !own.includes(r.parse(r.path, line)) {
			missing = append(missing, line)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	text := "\n# copied from the cluster when this server joined\n" + strings.Join(missing, "\n") + "\n"
	if err := workdir.Do(r.path, func(located string) error { return appendRevoked(located, text) }); err != nil {
		return fmt.Errorf("this server lacks %d of the cluster's revocations, and cannot store them: %w; copy %s from another "+
			"server", len(missing), err, filepath.Base(r.path))
	}
	return r.reloadLocked()
}

// includes reports whether l revokes everything that other does.
func (l revokedList) includes(other revokedList) bool {
	for _, set := range []map[string]bool{other.names, other.serials} {
		for name := range set {
			if !l.has(name) {
				return false
			}
		}
	}
	return true
}

func appendRevoked(path, text string) error {
	if content, err := readFile(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	} else if textfile.IsUTF16(content) {
		return fmt.Errorf("%s is not in UTF-8", path)
	}
	if err := osfile.Append(path, text); err != nil { // Clients may read the same file.
		return err
	}
	return osfile.SyncDir(filepath.Dir(path))
}

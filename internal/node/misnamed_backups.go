package node

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/node/datadir"
)

// awaitMisnamedBackups returns a *waitError if the directory has a backup that would not be restored. An empty cluster
// would acknowledge writes in the place of that data.
func (s *Spec) awaitMisnamedBackups() error {
	reports := s.describeMisnamedBackups()
	if len(reports) == 0 {
		return nil
	}
	return &waitError{reason: "this server begins no empty cluster: " + reports[0] + "; for an empty cluster, move it away"}
}

// describeMisnamedBackups names the backups in the directory of a server that has no backup to restore.
func (s *Spec) describeMisnamedBackups() (reports []string) {
	if s.List != nil && (s.List.Backup != nil || s.List.placed != nil) {
		return nil
	}
	why := "only a file named " + datadir.PlacedBackupName + " is restored"
	if s.List == nil {
		why = "only a server that starts from a list of members restores a file, and only one named " + datadir.PlacedBackupName
	}
	paths, _ := s.Self.Dir.PossibleBackups() // Creating the store reports a directory that cannot be read.
	for _, path := range paths {
		hasOwnReport := !s.waiting && s.List != nil && path == s.List.skipped
		if hasOwnReport || path == s.Self.Dir.PlacedBackup() {
			continue
		}
		switch head := readHead(path); {
		case beginsLikeBackup(bytes.NewReader(head)):
			reports = append(reports, fmt.Sprintf("the backup %s was not restored, because %s; %s", path, why, s.restoreAdvice()))
		case mayHoldBackup(filepath.Base(path), head):
			reports = append(reports, fmt.Sprintf("the file %s was not restored, because it is compressed or encrypted; "+
				"if it holds a backup, unpack it first; %s", path, s.restoreAdvice()))
		}
	}
	if dir, found := findArchive(s.Self.Dir); found {
		reports = append(reports, fmt.Sprintf("the archive %s was not restored, because only start.from_backup restores one", dir))
	}
	return reports
}

// findArchive looks for an archive in a directory, and up to two levels below it, as in archive/{cluster}.
func findArchive(dir datadir.Dir) (location string, found bool) {
	for _, pattern := range []string{"*.zst", "*/*.zst", "*/*/*.zst"} {
		names, _ := fs.Glob(os.DirFS(dir.Path(".")), pattern) // It fails only for a malformed pattern.
		if at := slices.IndexFunc(names, isArchiveObject); at >= 0 {
			return dir.Path(filepath.Dir(names[at])), true
		}
	}
	return "", false
}

// isArchiveObject knows how such names begin. Package archive would link its compression into the programs that use slim.
func isArchiveObject(name string) bool {
	return archiveObjectRegexp.MatchString(filepath.Base(name))
}

var archiveObjectRegexp = regexp.MustCompile(`(full|tail|log)-\d{20}-\d{20}-`)

// headBytes covers the header of a gzip file, and the first bytes of its content.
const headBytes = 4 << 10

// readHead returns the beginning of a file, or nil if it cannot be read.
func readHead(path string) (head []byte) {
	err := backup.WithFile(path, func(from io.Reader) (err error) {
		head, err = io.ReadAll(io.LimitReader(from, headBytes))
		return err
	})
	if err != nil {
		return nil
	}
	return head
}

// beginsLikeBackup reports whether a stream has the mark of a backup. It may be incomplete, or of a newer release.
func beginsLikeBackup(from io.Reader) bool {
	head := make([]byte, 16) // This covers the mark, and every backup is longer.
	if _, err := io.ReadFull(from, head); err != nil {
		return false
	}
	_, err := backup.NewReader(bytes.NewReader(head))
	return !errors.Is(err, backup.ErrFormat)
}

// tarBlockBytes is the alignment of the headers and the contents of files in the tar format.
const tarBlockBytes = 512

// tarredObject matches the name of an archive's object in a header, which may have cut it off.
var tarredObject = regexp.MustCompile(`(full|tail|log)-\d{20}-\d{20}-`)

// holdsBackup reports whether a stream is a backup, or is in the tar format and has a backup or an archive near its beginning.
func holdsBackup(from io.Reader) bool {
	head, _ := io.ReadAll(io.LimitReader(from, 16*headBytes)) // The stream is cut off, so an error is normal.
	for block := range slices.Chunk(head, tarBlockBytes) {
		if beginsLikeBackup(bytes.NewReader(block)) || tarredObject.Match(block) {
			return true
		}
	}
	return false
}

// packingMarks are the first bytes that zstd, pzstd, xz, bzip2, lz4, zip, 7-Zip and age write.
var packingMarks = []string{"\x28\xb5\x2f\xfd", "\x50\x2a\x4d\x18", "\xfd7zXZ\x00", "BZh", "\x04\x22\x4d\x18", "PK\x03\x04", "7z\xbc\xaf", "age-encryption"}

// mayHoldBackup reports whether a file with this name and beginning seems to be a compressed or an encrypted backup. Only
// gzip is unpacked, because other libraries would enlarge every program. Any other file needs a telling name, because an
// application may keep its own archives in the directory.
func mayHoldBackup(name string, head []byte) bool {
	if len(head) == 0 {
		return false
	}
	isNamedBackup := strings.Contains(name, "backup")
	switch filepath.Ext(name) {
	case ".gpg", ".enc", ".br": // These have no mark at their beginning.
		return isNamedBackup
	case ".tar":
		return isNamedBackup || holdsBackup(bytes.NewReader(head))
	}
	if content, err := gzip.NewReader(bytes.NewReader(head)); err == nil {
		return isNamedBackup || holdsBackup(content)
	}
	return isNamedBackup && slices.ContainsFunc(packingMarks, func(mark string) bool { return bytes.HasPrefix(head, []byte(mark)) })
}

package pebblelog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

// These constants are parts of file names in a Pebble directory.
const (
	manifestMarker = "marker.manifest."       // followed by a counter and the name of the current manifest
	formatMarker   = "marker.format-version." // followed by a counter and the format version
	optionsPrefix  = "OPTIONS-"
	tableSuffix    = ".sst"
)

// damageLocator finds out which damaged file caused a Pebble error. The error may name no file, or describe only a consequence of
// the damage. For example, Pebble treats a partly unreadable manifest as a shorter one, and then reports missing tables.
type damageLocator struct {
	fs  vfs.FS
	dir string // the database directory
	// badManifest is the path and offset at which the manifest was unreadable before Open. It is empty if the manifest
	// was intact.
	badManifest string
}

// checkManifest reads the current manifest before Pebble replaces it, and records any unreadable position in
// s.badManifest. It returns no error for that, because a power failure may just have torn an unsynced write.
func (s *damageLocator) checkManifest() error {
	names, err := s.fs.List(s.dir)
	if err != nil {
		return fmt.Errorf("pebblelog: %s: %w", s.dir, pebblefence.MapError(err))
	}
	name := ""
	slices.Sort(names)
	for _, n := range names {
		if rest, ok := strings.CutPrefix(n, manifestMarker); ok {
			_, name, _ = strings.Cut(rest, ".") // The last marker names the current manifest.
		}
	}
	if name == "" {
		return nil
	}
	path := s.fs.PathJoin(s.dir, name)
	at, err := findManifestDamage(s.fs, path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		s.badManifest = path
	case err != nil:
		return fmt.Errorf("pebblelog: %s: %w", path, err)
	case at >= 0:
		s.badManifest = fmt.Sprintf("%s offset %d", path, at)
	}
	return nil
}

// findManifestDamage returns the offset of the first unreadable chunk in a manifest, or -1 if there is none. A chunk
// header has these little-endian fields: a masked CRC32C of everything after the length (4 bytes), the payload length
// (2) and the chunk type (1 byte, from 1 to 4).
func findManifestDamage(f vfs.FS, path string) (at int64, err error) {
	const header, kinds = 7, 4
	file, err := f.Open(path, vfs.SequentialReadsOption)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	piece := make([]byte, walBlockSize)
	for offset := int64(0); ; offset += walBlockSize {
		n, err := io.ReadFull(file, piece)
		if errors.Is(err, io.EOF) {
			return -1, nil
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return 0, err
		}
		for b := piece[:n]; len(b) >= header || n < walBlockSize && len(b) > 0; {
			begin := offset + int64(n-len(b))
			if len(b) < header || b[6] == 0 || b[6] > kinds {
				return begin, nil
			}
			size := header + int(binary.LittleEndian.Uint16(b[4:]))
			if size > len(b) || binary.LittleEndian.Uint32(b) != maskedChecksum(b[6:size]) {
				return begin, nil
			}
			b = b[size:]
		}
	}
}

// maskedChecksum returns the checksum that Pebble stores in a chunk header.
func maskedChecksum(b []byte) uint32 {
	crc := crc32.Checksum(b, castagnoli)
	return (crc>>15 | crc<<17) + 0xa282ead8
}

// tableNumberPattern matches the number of a table in Pebble's error messages.
var tableNumberPattern = regexp.MustCompile(`\bfile (\d+)\b|\bL\d: (\d+):`)

// locateFile returns the path of the file that caused err, or the database directory if the file is unknown.
func (s *damageLocator) locateFile(err error) string {
	text := err.Error()
	table := ""
	if found := tableNumberPattern.FindStringSubmatch(text); found != nil {
		table = found[1] + found[2] + tableSuffix
	}
	names, listErr := s.fs.List(s.dir)
	if listErr != nil {
		return s.dir // Ignore listErr, because the original error is more useful.
	}
	has := func(prefix string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, prefix) })
	}
	options := ""
	for _, name := range names {
		if strings.HasPrefix(name, optionsPrefix) {
			options = max(options, name)
		}
	}
	switch {
	case table != "" && slices.Contains(names, table):
		return s.fs.PathJoin(s.dir, table)
	case s.badManifest != "":
		return s.badManifest
	case table != "":
		return s.fs.PathJoin(s.dir, table)
	case !has(manifestMarker):
		return s.fs.PathJoin(s.dir, manifestMarker+"*")
	case !has(formatMarker):
		return s.fs.PathJoin(s.dir, formatMarker+"*")
	case s.isOptionsFileError(options, err):
		return s.fs.PathJoin(s.dir, options)
	}
	return s.dir
}

// isOptionsFileError reports whether err was caused by Pebble's OPTIONS file.
func (s *damageLocator) isOptionsFileError(name string, err error) bool {
	var elsewhere pebble.ErrMissingWALRecoveryDir
	if errors.As(err, &elsewhere) || strings.Contains(err.Error(), "name from file") {
		return true
	}
	b, readErr := storedir.ReadSmallFile(s.fs, s.fs.PathJoin(s.dir, name))
	return readErr == nil && new(pebble.Options).Parse(string(b), nil) != nil
}

// wrapOpenError adds a path to an error from opening the database: the damaged file if the error indicates damage, and
// otherwise the directory.
func (s *damageLocator) wrapOpenError(err error) error {
	mapped := pebblefence.MapError(err)
	if errors.Is(mapped, persistentlog.ErrDamaged) {
		return fmt.Errorf("pebblelog: %s: %w%s", s.locateFile(err), pebblefence.FirstLine(mapped), recoveryAdvice(err))
	}
	return fmt.Errorf("pebblelog: %s: %w", s.dir, mapped)
}

// Package storefile defines the names and encodings of the files that every log directory contains
// (docs/dev/internal-formats.md). The logs write these files with it, and code that inspects a directory without
// opening the log reads them with it.
package storefile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// Names of files in a log directory.
const (
	// IdentityName is the name of the identity file, which marks a directory as a store.
	IdentityName = "identity"
	// LockName is the name of the file that is locked while the directory is in use.
	LockName = "LOCK"
	// LostAndFoundName is a directory that many file systems have at their root. It is no part of a store.
	LostAndFoundName = "lost+found"
	// SyncMarkerName is the name of the sync marker, which records the last acknowledged save.
	SyncMarkerName = "witness"
	// ReserveName is the name of the file that records the size of the disk reserve. The files that occupy the reserved
	// space have this name with a numeric suffix.
	ReserveName = "reserve"
	// SpareSegmentSuffix ends the name of a segment file that is prepared for later use.
	SpareSegmentSuffix = ".spare"
	// SpareWALName is the name of a Pebble write-ahead log file that is prepared for later use. The file has an
	// additional suffix until it is complete.
	SpareWALName = "wal-spare"
)

// Disposable reports whether a file with this base name holds no data of the log, so that a copy of the log directory
// can leave it out.
func Disposable(name string) bool {
	return name == LockName || strings.HasPrefix(name, ReserveName) ||
		strings.HasSuffix(name, SpareSegmentSuffix) || strings.HasPrefix(name, SpareWALName)
}

// The title is the first line of an identity file. It names the log implementation and never changes.
const (
	TitlePrefix   = "oarlock "
	TitleSegments = TitlePrefix + "segments"
	TitlePebble   = TitlePrefix + "store"
	TitleDatabase = TitlePrefix + "database"
)

// After the title, each line of an identity file holds one of these keys, a space and a value, in this order.
const (
	KeyVersion  = "version"
	KeyCluster  = "cluster"
	KeyServer   = "server"
	KeyStore    = "store"
	KeyChecksum = "crc32c"
)

// IdentityBytesMax is the maximum size of an identity file.
const IdentityBytesMax = 4 << 10

var (
	kindByTitle = map[string]string{TitleSegments: "segments", TitlePebble: "pebble", TitleDatabase: "database"}
	castagnoli  = crc32.MakeTable(crc32.Castagnoli)
)

// EncodeIdentity returns the contents of an identity file. The file is plain text so that an operator can see which
// server a directory belongs to.
func EncodeIdentity(title string, version int, cluster raft.ClusterID, server raft.ServerID, store raft.StoreID) []byte {
	text := fmt.Appendf(nil, "%s\n%s %d\n%s %s\n%s %d\n%s %s\n",
		title, KeyVersion, version, KeyCluster, cluster, KeyServer, server, KeyStore, store)
	return append(text, ChecksumLine(text)...)
}

// ChecksumLine returns the last line of an identity file, which holds the checksum of text, the preceding lines.
func ChecksumLine(text []byte) string {
	return fmt.Sprintf("%s %08x\n", KeyChecksum, crc32.Checksum(text, castagnoli))
}

// Info describes the store in a log directory.
type Info struct {
	// Exists is true if the directory has an identity file, even a damaged one.
	Exists bool
	// Kind is "segments", "pebble" or "database". It is empty if the title is damaged or unknown to this release.
	Kind    string
	Cluster raft.ClusterID
	Server  raft.ServerID
}

// Read reads the identity file in logDir. A missing file or directory is not an error. Read does not verify the
// checksum, and leaves a field zero if its line cannot be parsed; opening the log reports such damage.
func Read(logDir string) (Info, error) {
	text, exists, err := readPrefix(filepath.Join(logDir, IdentityName), IdentityBytesMax)
	if err != nil || !exists {
		return Info{}, err
	}
	lines := strings.Split(string(text), "\n")
	info := Info{Exists: true, Kind: kindByTitle[lines[0]]}
	for _, line := range lines {
		switch key, value, _ := strings.Cut(line, " "); key {
		case KeyCluster:
			info.Cluster, _ = raft.ParseClusterID(value)
		case KeyServer:
			id, _ := strconv.ParseUint(value, 10, 64)
			info.Server = raft.ServerID(id)
		}
	}
	return info, nil
}

// StoreIDs returns the store ids found in the identity file and in the intact slots of the sync marker, in that order
// and with duplicates. Either file may be missing or damaged, so an id can be wrong: the caller must compare the ids
// with the one that the cluster has on record.
func StoreIDs(logDir string) ([]raft.StoreID, error) {
	text, _, err := readPrefix(filepath.Join(logDir, IdentityName), IdentityBytesMax)
	if err != nil {
		return nil, err
	}
	var ids []raft.StoreID
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), KeyStore+" "); ok {
			if id, err := raft.ParseStoreID(value); err == nil {
				ids = append(ids, id)
			}
		}
	}
	marker, _, err := readPrefix(filepath.Join(logDir, SyncMarkerName), SlotCount*SlotSpacing)
	if err != nil {
		return nil, err
	}
	for offset := 0; offset < len(marker); offset += SlotSpacing {
		if slot, ok := DecodeSlot(marker[offset:]); ok {
			ids = append(ids, slot.Store)
		}
	}
	return ids, nil
}

// readPrefix returns the first bytesMax bytes of a file, or the whole file if it is shorter.
func readPrefix(path string, bytesMax int64) (content []byte, exists bool, err error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	content, err = io.ReadAll(io.LimitReader(file, bytesMax))
	return content, true, errors.Join(err, file.Close())
}

// The sync marker consists of two slots, which the log overwrites alternately.
const (
	// SlotCount is the number of slots in the sync marker.
	SlotCount = 2
	// SlotSpacing is the distance between the slots. Each slot has its own page, so a torn write damages only one.
	SlotSpacing = 4096
	// SlotBytes is the size of an encoded slot.
	SlotBytes = 40

	slotMagic         = "oarwitn1"
	slotMagicTailLost = "oarlost1"
)

// Slot is one record of the sync marker.
type Slot struct {
	Store raft.StoreID
	// Number and Checksum identify the last acknowledged save. A Checksum of 0 means that it is unknown.
	Number   uint64
	Checksum uint32
	// TailLost is true if the store has ever been found to have lost acknowledged saves.
	TailLost bool
}

// Encode writes the slot to the first SlotBytes bytes of b.
func (s Slot) Encode(b []byte) {
	magic := slotMagic
	if s.TailLost {
		magic = slotMagicTailLost
	}
	copy(b, magic)
	copy(b[8:], s.Store[:])
	binary.BigEndian.PutUint64(b[24:], s.Number)
	binary.BigEndian.PutUint32(b[32:], s.Checksum)
	binary.BigEndian.PutUint32(b[36:], crc32.Checksum(b[:36], castagnoli))
}

// DecodeSlot decodes the slot at the start of b. It returns false if the slot is incomplete or damaged.
func DecodeSlot(b []byte) (Slot, bool) {
	if len(b) < SlotBytes || binary.BigEndian.Uint32(b[36:]) != crc32.Checksum(b[:36], castagnoli) {
		return Slot{}, false
	}
	magic := string(b[:8])
	if magic != slotMagic && magic != slotMagicTailLost {
		return Slot{}, false
	}
	return Slot{
		Store:    raft.StoreID(b[8:24]),
		Number:   binary.BigEndian.Uint64(b[24:]),
		Checksum: binary.BigEndian.Uint32(b[32:]),
		TailLost: magic == slotMagicTailLost,
	}, true
}

package storedir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Names of the files that every store has.
const (
	// IdentityName is the name of the identity file, which marks a directory as a store.
	IdentityName = storefile.IdentityName
	// IdentityTempName is the temporary name of the identity file while Format is running.
	IdentityTempName = "identity.tmp"
	// LockName is the name of the file that is locked while a store is open.
	LockName = storefile.LockName

	identityBytesMax = storefile.IdentityBytesMax
)

// Kind describes a directory-based log implementation.
type Kind struct {
	// Name is the implementation's package name, used in error messages.
	Name string
	// Title is the first line of the identity file. It begins with "oarlock " and must never change.
	Title string
	// Version is the format version that the implementation writes. No other version can be read.
	Version int
}

// EncodeIdentity returns the contents of the identity file.
func (k Kind) EncodeIdentity(id persistentlog.Identity) []byte {
	return storefile.EncodeIdentity(k.Title, k.Version, id.Cluster, id.Server, id.Store)
}

// DecodeIdentity parses an identity file. The first two lines and the last line have the same layout in every format
// version, so a file from a newer version or a different log implementation is not mistaken for a damaged file.
func (k Kind) DecodeIdentity(b []byte) (id persistentlog.Identity, err error) {
	text := string(b)
	last := strings.LastIndex(text, storefile.KeyChecksum+" ")
	if last < 0 || text[last:] != storefile.ChecksumLine(b[:last]) {
		return id, fmt.Errorf("%w: checksum does not match", persistentlog.ErrDamaged)
	}
	lines := strings.Split(strings.TrimSuffix(text[:last], "\n"), "\n")
	value := func(line int, name string) string {
		if err == nil && (line >= len(lines) || !strings.HasPrefix(lines[line], name+" ")) {
			err = fmt.Errorf("%w: line %d does not begin with %q", persistentlog.ErrDamaged, line+1, name)
		}
		if err != nil {
			return ""
		}
		return strings.TrimPrefix(lines[line], name+" ")
	}
	if lines[0] != k.Title && strings.HasPrefix(lines[0], storefile.TitlePrefix) {
		return id, fmt.Errorf("the store is of kind %q, not %q (set log.kind to match the store)", lines[0], k.Title)
	}
	version := value(1, storefile.KeyVersion)
	if err != nil || lines[0] != k.Title {
		return id, errors.Join(err, fmt.Errorf("%w: not an identity file", persistentlog.ErrDamaged))
	}
	if version != strconv.Itoa(k.Version) {
		return id, fmt.Errorf("%w: the store has format %s, but this release reads format %d (install the version that wrote the store)",
			persistentlog.ErrFormatVersion, version, k.Version)
	}
	cluster, server, store := value(2, storefile.KeyCluster), value(3, storefile.KeyServer), value(4, storefile.KeyStore)
	if err != nil {
		return id, err
	}
	var errs [3]error
	id.Cluster, errs[0] = raft.ParseClusterID(cluster)
	number, numberErr := strconv.ParseUint(server, 10, 64)
	id.Server, errs[1] = raft.ServerID(number), numberErr
	id.Store, errs[2] = raft.ParseStoreID(store)
	if err := errors.Join(errs[:]...); err != nil {
		return persistentlog.Identity{}, fmt.Errorf("%w: %w", persistentlog.ErrDamaged, err)
	}
	return id, k.checkIdentity(id)
}

// NewIdentity returns id, with a random store id filled in if id.Store is zero.
func (k Kind) NewIdentity(id persistentlog.Identity) (persistentlog.Identity, error) {
	if id.Store.IsZero() {
		if _, err := rand.Read(id.Store[:]); err != nil {
			return id, fmt.Errorf("%s: generate store id: %w", k.Name, err)
		}
	}
	return id, k.checkIdentity(id)
}

// checkIdentity returns an error if any of the three ids is zero.
func (k Kind) checkIdentity(id persistentlog.Identity) error {
	missing := ""
	switch {
	case id.Cluster.IsZero():
		missing = "cluster"
	case id.Server == 0:
		missing = "server"
	case id.Store.IsZero():
		missing = "store"
	default:
		return nil
	}
	return fmt.Errorf("%s: the identity has no %s id", k.Name, missing)
}

package datadir

import (
	"bytes"
	"errors"
	"os"
	"time"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// The names of the files and directories on a pod's volume. The container images of releases 0.1.0 and 0.2.0 use the same layout.
const (
	FoundName  = "found"  // marker: an operator has asked this pod to bootstrap a cluster
	serverName = "server" // holds ClusterFileName, storeName and joinsName
	storeName  = "store"  // the data directory
	joinsName  = "joins"  // the marker that the images of 0.1.0 and 0.2.0 write instead of JoiningName
)

// Volume is the path of a pod's volume. The application may keep other files on it.
type Volume string

func (v Volume) server() Dir { return Dir(Dir(v).Path(serverName)) }

// Dir returns the data directory of the pod's server.
func (v Volume) Dir() Dir { return Dir(v.server().Path(storeName)) }

// ClusterFile returns the path of the file in which the pod records its cluster and the members.
func (v Volume) ClusterFile() string { return v.server().ClusterFile() }

// SaveClusterFile durably replaces ClusterFile.
func (v Volume) SaveClusterFile(text string) error {
	if err := v.server().Create(); err != nil {
		return err
	}
	return v.server().write(ClusterFileName, text)
}

// Founding reports whether the volume contains the file FoundName.
func (v Volume) Founding() (bool, error) { return exists(Dir(v).Path(FoundName)) }

// EndFounding durably removes the file FoundName, if it exists.
func (v Volume) EndFounding() error { return Dir(v).remove(FoundName) }

// AdoptJoin converts the join marker written by the container image of release 0.1.0 or 0.2.0, so that the join continues.
func (v Volume) AdoptJoin() error {
	if joins, err := exists(v.server().Path(joinsName)); !joins {
		return err
	}
	if err := v.Dir().BeginJoin(); err != nil {
		return err
	}
	return v.server().remove(joinsName)
}

// IntactStore is like Store, but finds nothing unless the checksum of the identity file matches.
func (d Dir) IntactStore() (storefile.Info, error) {
	text, err := smallfile.Read(d.IdentityFile(), storefile.IdentityBytesMax)
	if errors.Is(err, smallfile.ErrTooLarge) {
		return storefile.Info{}, nil
	}
	if err != nil {
		return storefile.Info{}, osfile.IgnoreMissing(err)
	}
	checksum := bytes.LastIndex(text, []byte(storefile.KeyChecksum+" "))
	if checksum < 0 || string(text[checksum:]) != storefile.ChecksumLine(text[:checksum]) {
		return storefile.Info{}, nil
	}
	return d.Store()
}

// DeleteDamagedStore deletes the store that a repair moved aside before the given time. It keeps that store until its
// replacement has become a member, because the cluster may need it until then.
func (d Dir) DeleteDamagedStore(before time.Time) (deleted bool, err error) {
	info, err := os.Lstat(string(d.Damaged()))
	if err != nil || !info.ModTime().Before(before) {
		return false, osfile.IgnoreMissing(err)
	}
	for _, marker := range []string{RepairName, JoiningName} {
		if pending, err := exists(d.Path(marker)); pending || err != nil {
			return false, err
		}
	}
	if err := os.RemoveAll(string(d.Damaged())); err != nil {
		return false, err
	}
	return true, d.Sync()
}

//go:build !oarlock_portable

package storedir

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/system/eintr"
	"github.com/oarlock/oarlock/internal/system/workdir"
)

// OpenDirect implements DirectFS for ext4 and XFS. They overwrite blocks in place, and keep the page cache coherent with
// direct writes, which the log's readers rely on.
func (privateFS) OpenDirect(name string) (DirectFile, error) { return workdir.Use(name, openDirect) }

func openDirect(name string) (DirectFile, error) {
	var stat unix.Statfs_t
	if err := eintr.Retry(func() error { return unix.Statfs(name, &stat) }); err != nil {
		return nil, err
	}
	if kind := uint32(stat.Type); kind != unix.EXT4_SUPER_MAGIC && kind != unix.XFS_SUPER_MAGIC {
		return nil, errors.ErrUnsupported
	}
	return os.OpenFile(name, os.O_WRONLY|unix.O_DIRECT|unix.O_DSYNC, 0)
}

package shardhost

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/statemachine"
)

func (h *Host) withDir(info statemachine.GroupInfo) statemachine.GroupInfo {
	if h.options.Dir != "" {
		info.Dir = datadir.Dir(h.options.Dir).Path(strconv.FormatUint(info.ID, 10))
	}
	return info
}

// createDir durably creates Options.Dir and its parent. A state machine that syncs its own directory and the one above it
// then survives a power failure.
func (h *Host) createDir() error {
	if h.options.Dir == "" || h.dirExists.Load() {
		return nil
	}
	parent := filepath.Dir(h.options.Dir)
	if err := datadir.Dir(h.options.Dir).Create(); err != nil {
		return err
	}
	err := errors.Join(datadir.Dir(parent).Sync(), datadir.Dir(filepath.Dir(parent)).Sync())
	h.dirExists.Store(err == nil)
	return err
}

// removeDir deletes a shard's directory and syncs its parent. Without the sync, a power failure could bring back files
// that the catalog no longer lists.
func (h *Host) removeDir(info statemachine.GroupInfo) error {
	if h.options.Dir == "" {
		return nil
	}
	if err := os.RemoveAll(h.withDir(info).Dir); err != nil {
		return err
	}
	if err := datadir.Dir(h.options.Dir).Sync(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

package config

import (
	"bytes"
	"path/filepath"
	"strconv"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
)

// manualFinalize is the key with which releases up to 0.10.0 kept a level. Data directories and volumes still have it.
const manualFinalize = "upgrade.manual_finalize"

// refuseManualFinalize returns the error message for a value of that key, or "". Ignoring true would end the way back that the
// operator has asked to keep.
func refuseManualFinalize(value string) (wrong string) {
	if keeps, err := strconv.ParseBool(value); err == nil && !keeps {
		return ""
	}
	return "is no longer a setting, because levels rise by themselves: remove it; to keep the way back, first start " +
		"the old program again, and run `oarlock upgrade hold` or, if that is refused, `oarlock upgrade finalize --hold`"
}

// wasWrittenByOarlock reports whether a line of c's file comes from a server or from `oarlock join`, and not from the operator.
func (c *Config) wasWrittenByOarlock(content []byte, line int) bool {
	isCopied := line > 1 && string(bytes.TrimSpace(bytes.Split(content, []byte("\n"))[line-2])) == node.CopiedMark
	path := c.fromOrigin(c.path)
	isBesideStore := filepath.Base(path) == datadir.ClusterFileName && exists(datadir.Dir(filepath.Dir(path)).Log())
	return isCopied || isBesideStore || c.isOnVolume
}

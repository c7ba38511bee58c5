package config

import (
	"slices"

	"github.com/oarlock/oarlock/internal/text/spelling"
)

// KV configures the key-value store of `oarlock node`. It corresponds to the [kv] table. Other applications ignore it.
type KV struct {
	// Storage is KVMemory or KVDisk. Empty means KVMemory.
	Storage string
	// CacheBytes is the size of the cache for KVDisk.
	CacheBytes int
}

// The values of KV.Storage.
const (
	KVMemory = "memory"
	KVDisk   = "disk"
)

// checkKV validates the [kv] table.
func (c *Config) checkKV() error {
	const cacheBytesMin = 1 << 20
	switch kinds := []string{KVMemory, KVDisk}; {
	case c.KV.Storage != "" && !slices.Contains(kinds, c.KV.Storage):
		return c.invalid("kv.storage", "%q is neither %q nor %q%s", c.KV.Storage, KVMemory, KVDisk, spelling.DidYouMean(c.KV.Storage, kinds))
	case c.KV.Storage != KVDisk:
		return nil
	case c.Log.Kind == LogMemory:
		return c.invalid("kv.storage", "keys on disk need a log on disk, but log.kind is %q: remove one of the two keys", LogMemory)
	case c.KV.CacheBytes < cacheBytesMin:
		return c.invalid("kv.cache_bytes", "%s must be at least 1MiB", c.describeKey("kv.cache_bytes"))
	}
	return nil
}

package config

import (
	"slices"

	"github.com/oarlock/oarlock/internal/text/spelling"
)

// KV configures the key-value store of `oarlock node`. It corresponds to the [kv] table. Other applications ignore it,
// except that CacheBytes also applies to the store of the C library.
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
	if err := c.checkStorage("kv.storage", "keys", c.KV.Storage); err != nil {
		return err
	}
	if c.KV.Storage == KVDisk && c.KV.CacheBytes < cacheBytesMin {
		return c.invalid("kv.cache_bytes", "%s must be at least 1MiB", c.describeKey("kv.cache_bytes"))
	}
	return nil
}

// checkStorage validates a key that chooses between memory and disk for some data.
func (c *Config) checkStorage(key, data, value string) error {
	switch kinds := []string{KVMemory, KVDisk}; {
	case value != "" && !slices.Contains(kinds, value):
		return c.invalid(key, "%q is neither %q nor %q%s", value, KVMemory, KVDisk, spelling.DidYouMean(value, kinds))
	case value == KVDisk && c.Log.Kind == LogMemory:
		return c.invalid(key, "%s on disk need a log on disk, but log.kind is %q: remove one of the two keys", data, LogMemory)
	}
	return nil
}

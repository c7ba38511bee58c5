package main

import (
	"path/filepath"
	"testing"

	"github.com/oarlock/oarlock/config"
)

func prepareCluster(t *testing.T, h history) *config.Config {
	t.Helper()
	c, err := newConfig(filepath.Join(t.TempDir(), "cluster"), func(c *config.Config) { c.Log.Kind = config.LogPebble })
	if err != nil {
		t.Fatal(err)
	}
	if err := h.write(c); err != nil {
		t.Fatal(err)
	}
	return c
}

// The cases put the snapshot in the middle of a block, put it at the end of a block, and have no snapshot.
func TestServersAcceptPreparedStores(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	for _, h := range []history{
		{entries: 3000, commandBytes: 128, keys: 1000, blockEntries: 1, afterSnapshot: 100},
		{entries: 3000, commandBytes: 128, keys: 1000, blockEntries: 64, afterSnapshot: 100},
		{entries: 640, commandBytes: 128, keys: 1000, blockEntries: 64, afterSnapshot: 64},
		{entries: 3000, commandBytes: 128, keys: 1000, blockEntries: 64, afterSnapshot: -1},
	} {
		found, err := h.check(prepareCluster(t, h))
		if err != nil {
			t.Errorf("%s: %v", h, err)
			continue
		}
		least, most := uint64(h.afterSnapshot*h.commandBytes), uint64((h.afterSnapshot+2*h.blockEntries+10)*(h.commandBytes+100))
		if h.afterSnapshot < 0 {
			least, most = uint64(h.entries*h.commandBytes), uint64(h.entries*(h.commandBytes+100))
		}
		if found.bytesRead < least || found.bytesRead > most {
			t.Errorf("%s: %d bytes of log were read, must be from %d to %d", h, found.bytesRead, least, most)
		}
	}
}

func TestCheckFindsThatACommandIsMissing(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	h := history{entries: 300, commandBytes: 128, keys: 50, blockEntries: 10, afterSnapshot: 20}
	c := prepareCluster(t, h)
	h.entries++
	if _, err := h.check(c); err == nil {
		t.Fatal("301 commands were found among 300")
	}
}

func TestRunningACopiedClusterLeavesTheOriginalUnchanged(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	h := history{entries: 300, commandBytes: 128, keys: 50, blockEntries: 10, afterSnapshot: 20}
	first := prepareCluster(t, h)
	// The second copy would contain any changes that running the first copy made to the original.
	for range 2 {
		to := filepath.Join(t.TempDir(), "copy")
		if err := copyCluster(filepath.Dir(first.Path()), to); err != nil {
			t.Fatal(err)
		}
		c, err := config.Load(filepath.Join(to, "cluster.toml"))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := h.check(c); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCommandsHaveTheirSizeAndWriteEveryKey(t *testing.T) {
	h := history{entries: 2000, commandBytes: 128, keys: 1000}
	keys := make(map[string]bool)
	for i := range h.entries {
		if got := len(h.command(i)); got != h.commandBytes {
			t.Fatalf("command %d has %d bytes", i, got)
		}
		keys[string(h.key(i))] = true
	}
	if len(keys) != h.keys {
		t.Fatalf("%d keys", len(keys))
	}
}

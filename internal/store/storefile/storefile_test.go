package storefile

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

var (
	testCluster = raft.ClusterID{1, 2, 3}
	testStore   = raft.StoreID{4, 5, 6}
)

func writeFile(t *testing.T, dir, name string, content []byte) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
}

func TestReadReturnsTheUndamagedFieldsOfTheIdentity(t *testing.T) {
	intact := EncodeIdentity(TitleSegments, 1, testCluster, 7, testStore)
	replace := func(old, with string) []byte { return bytes.Replace(intact, []byte(old), []byte(with), 1) }
	for name, c := range map[string]struct {
		content []byte
		want    Info
	}{
		"segments":       {intact, Info{true, "segments", testCluster, 7}},
		"pebble":         {EncodeIdentity(TitlePebble, 1, testCluster, 7, testStore), Info{true, "pebble", testCluster, 7}},
		"database":       {EncodeIdentity(TitleDatabase, 9, testCluster, 7, testStore), Info{true, "database", testCluster, 7}},
		"unknown title":  {replace("segments", "tapes"), Info{true, "", testCluster, 7}},
		"damaged server": {replace("server 7", "server ?"), Info{true, "segments", testCluster, 0}},
		"empty":          {nil, Info{Exists: true}},
	} {
		dir := t.TempDir()
		writeFile(t, dir, IdentityName, c.content)
		info, err := Read(dir)
		require.NoError(t, err, name)
		require.Equal(t, c.want, info, name)
	}
}

func TestMissingFilesAreNotErrorsButUnreadableFilesAre(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	info, err := Read(dir)
	require.NoError(t, err)
	require.Zero(t, info)
	ids, err := StoreIDs(dir)
	require.NoError(t, err)
	require.Empty(t, ids)

	require.NoError(t, os.MkdirAll(filepath.Join(dir, IdentityName), 0o700))
	_, err = Read(dir)
	require.ErrorContains(t, err, IdentityName)
	_, err = StoreIDs(dir)
	require.ErrorContains(t, err, IdentityName)
}

func TestStoreIDsSkipsDamagedSlots(t *testing.T) {
	dir, other := t.TempDir(), raft.StoreID{9}
	writeFile(t, dir, IdentityName, EncodeIdentity(TitleSegments, 1, testCluster, 7, other))
	marker := make([]byte, SlotCount*SlotSpacing)
	Slot{Store: testStore, Number: 1}.Encode(marker)
	Slot{Store: testStore, Number: 2, TailLost: true}.Encode(marker[SlotSpacing:])
	check := func(marker []byte, want ...raft.StoreID) {
		t.Helper()
		writeFile(t, dir, SyncMarkerName, marker)
		ids, err := StoreIDs(dir)
		require.NoError(t, err)
		require.Equal(t, want, ids)
	}
	check(marker, other, testStore, testStore)
	check(marker[:SlotSpacing+SlotBytes-1], other, testStore)
	for offset := range SlotBytes {
		damaged := bytes.Clone(marker)
		damaged[offset] ^= 1
		check(damaged, other, testStore)
	}
}

func TestOnlyFilesWithoutLogDataAreDisposable(t *testing.T) {
	for _, name := range []string{"LOCK", "reserve", "reserve.3", "0000000000000007.spare", "wal-spare", "wal-spare.tmp"} {
		require.True(t, Disposable(name), name)
	}
	for _, name := range []string{"identity", "witness", "0000000000000007.seg", "000004.log", "MANIFEST-000001"} {
		require.False(t, Disposable(name), name)
	}
}

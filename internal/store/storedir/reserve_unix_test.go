//go:build unix

package storedir

import (
	"bytes"
	"compress/flate"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

// createAndCheckReserve creates a reserve in dir, checks that its files occupy disk blocks, and returns their contents.
func createAndCheckReserve(t *testing.T, f vfs.FS, dir string, size int64) (contents []byte) {
	t.Helper()
	state, err := NewReserve(f, dir, size).Look(0)
	require.NoError(t, err)
	if state.ReserveMax < size {
		t.Skipf("the disk of %s has too little free space", dir)
	}
	var allocated int64
	for k := range reservePieces {
		path := fmt.Sprintf("%s/%s.%d", dir, ReserveName, k+1)
		info, err := os.Stat(path)
		require.NoError(t, err)
		allocated += info.Sys().(*syscall.Stat_t).Blocks * 512
		piece, err := os.ReadFile(path)
		require.NoError(t, err)
		contents = append(contents, piece...)
	}
	require.GreaterOrEqual(t, allocated, size)
	return contents
}

// Only allocated blocks are safe from other processes that fill the disk.
func TestReserveHoldsRealBlocks(t *testing.T) {
	createAndCheckReserve(t, vfs.Default, t.TempDir(), 1<<20)
}

func TestSparseReserveFilesAreReplaced(t *testing.T) {
	dir := t.TempDir()
	for k := range reservePieces {
		path := fmt.Sprintf("%s/%s.%d", dir, ReserveName, k+1)
		require.NoError(t, os.WriteFile(path, nil, 0o600))
		require.NoError(t, os.Truncate(path, 1<<20/reservePieces))
	}
	createAndCheckReserve(t, vfs.Default, dir, 1<<20)
}

// fakeAllocateFS imitates a file system on which fallocate succeeds without allocating: the call reaches another file.
type fakeAllocateFS struct {
	vfs.FS
	decoy *os.File
}

func (f fakeAllocateFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	return fakeAllocateFile{file, f.decoy}, err
}

type fakeAllocateFile struct {
	vfs.File
	decoy *os.File
}

func (f fakeAllocateFile) Fd() uintptr { return f.decoy.Fd() }

// The whole reserve fits into the compressor's window, so the test also fails if two of its files are equal.
func TestReserveIsIncompressibleDataWhereFallocateAllocatesNothing(t *testing.T) {
	const size = 32 << 10
	decoy, err := os.Create(filepath.Join(t.TempDir(), "decoy"))
	require.NoError(t, err)
	defer decoy.Close()
	contents := createAndCheckReserve(t, fakeAllocateFS{vfs.Default, decoy}, t.TempDir(), size)
	var compressed bytes.Buffer
	compressor, err := flate.NewWriter(&compressed, flate.BestCompression)
	require.NoError(t, err)
	compressor.Write(contents)
	require.NoError(t, compressor.Close())
	require.GreaterOrEqual(t, compressed.Len(), size)
}

func TestReserveReportsADeletedStoreButNotARenamedOne(t *testing.T) {
	f, dir := PrivateFS(vfs.Default), filepath.Join(t.TempDir(), "store")
	create := func() {
		require.NoError(t, f.MkdirAll(dir, DirMode))
		require.NoError(t, WriteFile(f, dir, IdentityName, nil))
	}
	create()
	lock, err := LockDir(f, dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, lock.Close()) }()
	r := NewReserve(f, dir, 0)
	r.Watch(lock)

	require.NoError(t, f.Rename(dir, dir+".moved"))
	state, _ := r.Look(0) // It cannot measure the free space.
	require.False(t, state.Deleted)

	require.NoError(t, f.RemoveAll(dir+".moved"))
	create() // Another store at the same path does not bring the files back.
	state, err = r.Look(0)
	require.NoError(t, err)
	require.True(t, state.Deleted && state.Full)
}

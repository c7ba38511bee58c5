package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// The flag -release compares with this release. internal/compat/releases.txt has its commit.
const (
	releaseVersion = "0.11.0"
	releaseCommit  = "3d6e48b1"
)

func (b *bench) releaseCheckout() *checkout {
	return &checkout{root: filepath.Join(b.own.root, "build/bench", releaseVersion+"-"+runtime.Version())}
}

// pairedSites returns the builds of a table that lets them take turns by itself.
func (t *trial) pairedSites() []site {
	sites := []site{{t, t.own, "oarlock"}}
	if t.before != nil {
		sites = append(sites, site{t, t.before, "before"})
	}
	return sites
}

// prepareRelease puts today's benchmark into the release, so that both sides of a ratio make the same calls.
// The checkout and its C library are kept for later runs with the same Go.
func (b *bench) prepareRelease(root string) error {
	_, err := os.Stat(filepath.Join(root, "build/lib/liboarlock.so")) // installRelease creates it last.
	if errors.Is(err, fs.ErrNotExist) {
		err = b.installRelease(root)
	}
	if err != nil {
		return err
	}
	workers := filepath.Join(root, "bench")
	if err := os.RemoveAll(workers); err != nil {
		return err
	}
	if err := os.CopyFS(workers, os.DirFS(filepath.Join(b.own.root, "bench"))); err != nil {
		return err
	}
	return os.Remove(filepath.Join(workers, "watches_unreleased.go")) // It uses what the release lacks.
}

// installRelease extracts the release from the repository's history, and builds its C library.
func (b *bench) installRelease(root string) error {
	archive := filepath.Join(b.dir, "release.tar")
	if err := execute(b.ctx, "git", "-C", b.own.root, "archive", "--output", archive, releaseCommit); err != nil {
		return fmt.Errorf("release %s needs a clone with the full history: %w", releaseVersion, err)
	}
	if err := os.MkdirAll(root, 0o755); err != nil {
		return err
	}
	if err := execute(b.ctx, "tar", "-xf", archive, "-C", root); err != nil {
		return err
	}
	return execute(b.ctx, "sh", filepath.Join(root, "scripts/lib.sh"), "shared")
}

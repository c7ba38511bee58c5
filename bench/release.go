package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// The tables compare with this release. internal/compat/releases.txt has its commit.
const (
	releaseVersion = "0.6.0"
	releaseCommit  = "337b9fb0"
)

// released returns a system whose servers, client, C library and Python package are those of the release.
func released(start starter) system {
	return system{name: "release", title: releaseVersion, start: func(s site, c *cluster, l load) (err error) {
		if s.from, err = s.releaseCheckout(); err != nil {
			return err
		}
		return start(s, c, l)
	}}
}

// ownAndRelease are the systems of a table that has a series for each.
var ownAndRelease = []system{{name: "oarlock"}, {name: "release"}}

func toRelease(of string) ratio {
	return ratio{title: "÷ " + releaseVersion, of: of, to: []string{"release"}}
}

// chooseSites applies -systems to ownAndRelease.
func (t *trial) chooseSites(from *checkout) (sites []site, err error) {
	systems, err := choose("system", ownAndRelease, t.systems)
	for i := 0; i < len(systems) && err == nil; i++ {
		sites = append(sites, site{t, from, systems[i].name})
		if systems[i].name == "release" {
			sites[i].from, err = t.releaseCheckout()
		}
	}
	return sites, err
}

// releaseCheckout returns the release with today's benchmark in it, so that both sides of a ratio make the same calls.
// The checkout and its C library are kept for later runs with the same Go.
func (b *bench) releaseCheckout() (*checkout, error) {
	if b.release != nil {
		return b.release, nil
	}
	root := filepath.Join(b.own.root, "build/bench", releaseVersion+"-"+runtime.Version())
	_, err := os.Stat(filepath.Join(root, "build/lib/liboarlock.so")) // installRelease creates it last.
	if errors.Is(err, fs.ErrNotExist) {
		err = b.installRelease(root)
	}
	if err != nil {
		return nil, err
	}
	workers := filepath.Join(root, "bench")
	if err := os.RemoveAll(workers); err != nil {
		return nil, err
	}
	if err := os.CopyFS(workers, os.DirFS(filepath.Join(b.own.root, "bench"))); err != nil {
		return nil, err
	}
	b.release = &checkout{root: root}
	return b.release, nil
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

package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/config"
)

// replayRounds is the maximum number of runs that replay the whole log.
const replayRounds = 3

// restarted holds the measurements for one prepared history.
type restarted struct {
	h     history
	took  []time.Duration
	read  []int64
	found findings
}

// restart measures the time from the start of three `oarlock node` processes to the first linearizable read.
func restart(f *flag.FlagSet) func(*environment) (report, error) {
	entries := f.Int("entries", 1_000_000, "how many commands are in the log")
	size := f.Int("bytes", 128, "size of each command, in bytes")
	keys := f.Int("keys", 100_000, "number of keys in the snapshot")
	behind := f.Int("behind", 10_000, "how many commands come after the snapshot")
	blocks := f.String("blocks", "1,64", "comma-separated block sizes to measure, in commands per block")
	rounds := f.Int("rounds", 5, "number of starts per case, each from a fresh copy of the stores")
	replay := f.Bool("replay", true, "also measure a start without a snapshot, which replays the whole log")
	oarlock := f.String("oarlock", "", "path of the oarlock executable (default: build it from source)")
	return func(e *environment) (report, error) {
		shapes, err := numbers("-blocks", *blocks, 1)
		if err != nil {
			return report{}, err
		}
		if *behind < 0 || *behind >= *entries || *keys < 1 || *rounds < 1 || *size < 48 {
			return report{}, fmt.Errorf("-entries %d, -behind %d, -keys %d, -rounds %d, -bytes %d: -behind must be "+
				"at least 0 and less than -entries; -keys and -rounds must be at least 1; -bytes must be at least 48", *entries, *behind, *keys, *rounds, *size)
		}
		var all []history
		for _, block := range shapes {
			all = append(all, history{entries: *entries, bytes: *size, keys: *keys, block: block, behind: *behind})
		}
		if *replay {
			for _, h := range slices.Clone(all) {
				h.behind = -1
				all = append(all, h)
			}
		}
		return e.restartAll(all, *rounds, *oarlock)
	}
}

func (e *environment) restartAll(all []history, rounds int, oarlock string) (_ report, err error) {
	dir, err := os.MkdirTemp(e.dir, "oarlock-bench-")
	if err != nil {
		return report{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if oarlock == "" {
		if oarlock, err = buildOarlock(dir); err != nil {
			return report{}, err
		}
	}
	var done []restarted
	for i, h := range all {
		starts := rounds
		if h.behind < 0 {
			starts = min(rounds, replayRounds) // A full replay is slow.
		}
		r, err := e.restartOne(h, starts, oarlock, filepath.Join(dir, fmt.Sprint(i)))
		if err != nil {
			return report{}, fmt.Errorf("%s: %w", h, err)
		}
		done = append(done, r)
	}
	return restartReport(done), nil
}

func (h history) String() string {
	what := fmt.Sprintf("blocks of %d, %s entries after the snapshot", h.block, count(float64(h.behind)))
	if h.behind < 0 {
		what = fmt.Sprintf("blocks of %d, no snapshot: full replay", h.block)
	}
	return what
}

func (e *environment) restartOne(h history, rounds int, oarlock, dir string) (r restarted, err error) {
	r.h = h
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	begin := time.Now()
	master := filepath.Join(dir, "master")
	c, err := newConfig(master, func(c *config.Config) {
		c.Log.Kind = config.LogPebble // history.write creates Pebble stores.
		// These limits prevent snapshots and compaction, so the servers keep the whole log.
		c.Snapshots.LogBytes, c.Snapshots.KeepBytes = 16<<30, 16<<30
	})
	if err != nil {
		return r, err
	}
	if err := h.write(c); err != nil {
		return r, fmt.Errorf("preparing: %w", err)
	}
	e.say("  %s: three stores of %s entries written in %s\n", h, count(float64(h.entries)), time.Since(begin).Round(100*time.Millisecond))
	for round := range rounds + 1 {
		at := filepath.Join(dir, fmt.Sprint("round-", round))
		if err := fork(master, at); err != nil {
			return r, err
		}
		syscall.Sync() // Flush the copy now, so that its writeback does not slow down the start.
		if round == 0 {
			c, err := config.Load(filepath.Join(at, "cluster.toml"))
			if err == nil {
				r.found, err = h.check(c)
			}
			if err != nil {
				return r, fmt.Errorf("checking the prepared stores: %w", err)
			}
		} else {
			s, err := h.start(oarlock, at)
			if err != nil {
				return r, err
			}
			r.took, r.read = append(r.took, s.took), append(r.read, s.read)
			e.say("  %s: start %d/%d  %s\n", h, round, rounds, milliseconds(s.took))
		}
		if err := os.RemoveAll(at); err != nil {
			return r, err
		}
	}
	return r, nil
}

func milliseconds(d time.Duration) string { return count(float64(d)/1e6) + " ms" }

func mebibytes[T ~int64 | ~uint64](n T) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

func restartReport(all []restarted) report {
	columns := []string{"log on each of the three servers", "time to first read", "fastest", "slowest", "log blocks read", "all bytes read"}
	var rows [][]string
	var r report
	for _, one := range all {
		rows = append(rows, []string{
			fmt.Sprintf("%s entries of %d bytes in %s", count(float64(one.h.entries)), one.h.bytes, one.h), milliseconds(median(one.took)),
			milliseconds(slices.Min(one.took)), milliseconds(slices.Max(one.took)), mebibytes(one.found.bytesRead), mebibytes(median(one.read)),
		})

	}
	r.text = textTable(columns, rows, 1)
	r.markdown = fmt.Sprintf("Medians of %d starts (%d for a full replay), each from a fresh copy of the same stores; %s keys. *Log blocks read* comes from\n"+
		"`pebblelog.Stats` and *all bytes read* from the kernel, each for the server that read the most. *All bytes read* includes the newest\n"+
		"write-ahead log (scanned, then replayed), the snapshot (read twice: verified, then restored), Pebble's table files and network traffic.\n\n",
		len(all[0].took), len(all[len(all)-1].took), count(float64(all[0].h.keys))) + markdownTable(columns, rows, 1)
	return r
}

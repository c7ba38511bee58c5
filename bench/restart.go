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

// restartResult holds the measurements for one prepared history.
type restartResult struct {
	history   history
	took      []time.Duration
	bytesRead []int64
	checked   checkResult
}

// restartBenchmark measures the time from the start of three `oarlock node` processes to the first linearizable read.
func restartBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	entries := f.Int("entries", 1_000_000, "how many commands are in the log")
	size := f.Int("bytes", 128, "size of each command, in bytes")
	keys := f.Int("keys", 100_000, "number of keys in the snapshot")
	behind := f.Int("behind", 10_000, "how many commands come after the snapshot")
	blocks := f.String("blocks", "1,64", "comma-separated block sizes to measure, in commands per block")
	rounds := f.Int("rounds", 5, "number of starts per case, each from a fresh copy of the stores")
	replay := f.Bool("replay", true, "also measure a start without a snapshot, which replays the whole log")
	oarlock := f.String("oarlock", "", "path of the oarlock executable (default: build it from source)")
	return func(e *environment) (report, error) {
		shapes, err := parseNumbers("-blocks", *blocks, 1)
		if err != nil {
			return report{}, err
		}
		if *behind < 0 || *behind >= *entries || *keys < 1 || *rounds < 1 || *size < 48 {
			return report{}, fmt.Errorf("-entries %d, -behind %d, -keys %d, -rounds %d, -bytes %d: -behind must be "+
				"at least 0 and less than -entries; -keys and -rounds must be at least 1; -bytes must be at least 48", *entries, *behind, *keys, *rounds, *size)
		}
		var all []history
		for _, block := range shapes {
			all = append(all, history{entries: *entries, commandBytes: *size, keys: *keys, blockEntries: block, afterSnapshot: *behind})
		}
		if *replay {
			for _, h := range slices.Clone(all) {
				h.afterSnapshot = -1
				all = append(all, h)
			}
		}
		return e.measureRestarts(all, *rounds, *oarlock)
	}
}

func (e *environment) measureRestarts(all []history, rounds int, oarlock string) (_ report, err error) {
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
	var done []restartResult
	for i, h := range all {
		starts := rounds
		if h.afterSnapshot < 0 {
			starts = min(rounds, replayRounds) // A full replay is slow.
		}
		r, err := e.measureHistory(h, starts, oarlock, filepath.Join(dir, fmt.Sprint(i)))
		if err != nil {
			return report{}, fmt.Errorf("%s: %w", h, err)
		}
		done = append(done, r)
	}
	return restartReport(done), nil
}

func (h history) String() string {
	what := fmt.Sprintf("blocks of %d, %s entries after the snapshot", h.blockEntries, formatCount(float64(h.afterSnapshot)))
	if h.afterSnapshot < 0 {
		what = fmt.Sprintf("blocks of %d, no snapshot: full replay", h.blockEntries)
	}
	return what
}

func (e *environment) measureHistory(h history, rounds int, oarlock, dir string) (r restartResult, err error) {
	r.history = h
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
	e.logf("  %s: three stores of %s entries written in %s\n", h, formatCount(float64(h.entries)), time.Since(begin).Round(100*time.Millisecond))
	for round := range rounds + 1 {
		at := filepath.Join(dir, fmt.Sprint("round-", round))
		if err := copyCluster(master, at); err != nil {
			return r, err
		}
		syscall.Sync() // Flush the copy now, so that its writeback does not slow down the start.
		if round == 0 {
			c, err := config.Load(filepath.Join(at, "cluster.toml"))
			if err == nil {
				r.checked, err = h.check(c)
			}
			if err != nil {
				return r, fmt.Errorf("checking the prepared stores: %w", err)
			}
		} else {
			s, err := h.start(oarlock, at)
			if err != nil {
				return r, err
			}
			r.took, r.bytesRead = append(r.took, s.took), append(r.bytesRead, s.bytesRead)
			e.logf("  %s: start %d/%d  %s\n", h, round, rounds, formatMilliseconds(s.took))
		}
		if err := os.RemoveAll(at); err != nil {
			return r, err
		}
	}
	return r, nil
}

func formatMilliseconds(d time.Duration) string { return formatCount(float64(d)/1e6) + " ms" }

func formatMiB[T ~int64 | ~uint64](n T) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

func restartReport(all []restartResult) report {
	columns := []string{"log on each of the three servers", "time to first read", "fastest", "slowest", "log blocks read", "all bytes read"}
	var rows [][]string
	var r report
	for _, one := range all {
		rows = append(rows, []string{
			fmt.Sprintf("%s entries of %d bytes in %s", formatCount(float64(one.history.entries)), one.history.commandBytes, one.history), formatMilliseconds(median(one.took)),
			formatMilliseconds(slices.Min(one.took)), formatMilliseconds(slices.Max(one.took)), formatMiB(one.checked.bytesRead), formatMiB(median(one.bytesRead)),
		})

	}
	r.text = textTable(columns, rows, 1)
	r.markdown = fmt.Sprintf("Medians of %d starts (%d for a full replay), each from a fresh copy of the same stores; %s keys. *Log blocks read* comes from\n"+
		"`pebblelog.Stats` and *all bytes read* from the kernel, each for the server that read the most. *All bytes read* includes the newest\n"+
		"write-ahead log (scanned, then replayed), the snapshot (read twice: verified, then restored), Pebble's table files and network traffic.\n\n",
		len(all[0].took), len(all[len(all)-1].took), formatCount(float64(all[0].history.keys))) + markdownTable(columns, rows, 1)
	return r
}

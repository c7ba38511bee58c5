package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
)

const (
	// upkeepIndexes is the number of the shop's indexes, unless a row says otherwise.
	upkeepIndexes = 3
	// upkeepSnapshots is the number of snapshots that each build takes at least while their bytes are counted.
	upkeepSnapshots = 5
	// upkeepTimeout ends a wait for snapshots.
	upkeepTimeout = 2 * time.Hour
	// upkeepRewrites is how often the row "space" replaces all orders.
	upkeepRewrites = 2
)

var upkeepRows = []row{{name: "backup"}, {name: "updates"}, {name: "space"}}

// upkeep measures what a large table costs one server of each build.
type upkeep struct {
	*trial
	shops []*shopSite
	cells [][]string
}

// shopSite is the shop of one build. It keeps its directory and its address across restarts.
type shopSite struct {
	site
	job        job
	process    *process
	killedPath string // where its directory is kept as a kill has left it
}

func measureUpkeep(t *trial, _ *checkout) ([][]string, error) {
	rows, err := choose("row", upkeepRows, t.rows)
	if err != nil {
		return nil, err
	}
	cells := [][]string{seriesHeading(formatCount(float64(t.records))+" rows", t.pairedSites())}
	for _, r := range rows {
		err = errors.Join(err, t.inTrial(t.name+"-"+r.name, func(in *trial) error {
			u := &upkeep{trial: in}
			defer func() { cells = append(cells, u.cells...) }()
			if err := u.prepareShops(); err != nil {
				return err
			}
			return map[string]func() error{"backup": u.measureBackup, "updates": u.measureUpdates, "space": u.measureSpace}[r.name]()
		}))
	}
	return cells, err
}

func (u *upkeep) prepareShops() error {
	sites := u.pairedSites()
	addresses, err := rivals.FreeAddresses(len(sites))
	if err != nil {
		return err
	}
	for i, s := range sites {
		if err := s.from.build(u.ctx, &s.from.worker, "bench", "bench", "."); err != nil { // No start may include the compiler.
			return err
		}
		// A server refuses to create a store beside another one with its id.
		parent := filepath.Join(u.data, s.system, "server")
		if err := os.MkdirAll(parent, 0o700); err != nil {
			return err
		}
		u.shops = append(u.shops, &shopSite{site: s, killedPath: filepath.Join(u.data, s.system, "killed"), job: job{
			Kind: "shop", Path: filepath.Join(parent, "data"), Endpoints: addresses[i : i+1], Records: u.records, Disk: true, Indexes: upkeepIndexes,
		}})
	}
	return nil
}

// addLine measures a figure of each shop in turn, for a number of rounds.
func (u *upkeep) addLine(title string, rounds int, format func(float64) string, measure func(*shopSite) (float64, error)) error {
	figures := make(series, len(u.shops))
	for round := range rounds {
		for _, s := range inOrder(u.shops, round) {
			figure, err := measure(s)
			if err != nil {
				return fmt.Errorf("%s: %w", title, err)
			}
			k := slices.Index(u.shops, s)
			figures[k] = append(figures[k], figure)
		}
	}
	u.cells = append(u.cells, figures.cells(title, format))
	fmt.Printf("%q\n", u.cells[len(u.cells)-1])
	return nil
}

func (u *upkeep) timedRounds() int { return cmp.Or(u.rounds, roundsMin) }

func (u *upkeep) withAllShops(do func(*shopSite) error) error {
	return inParallel(len(u.shops), func(i int) error { return do(u.shops[i]) })
}

func (u *upkeep) measureBackup() error {
	file := filepath.Join(u.data, "backup")
	if err := writeShopBackup(u.ctx, file, u.records); err != nil {
		return err
	}
	return u.addLine("a start from a backup", u.timedRounds(), formatMillis, func(s *shopSite) (float64, error) {
		s.job.Backup = filepath.Join(u.data, "initial") // The server renames this link.
		if err := os.Link(file, s.job.Backup); err != nil {
			return 0, err
		}
		took, err := s.start(u.records)
		s.kill()
		leftovers, globErr := filepath.Glob(s.job.Backup + "*")
		for _, path := range append(leftovers, s.job.Path) {
			err = errors.Join(err, discard(path))
		}
		return took, errors.Join(err, globErr)
	})
}

// measureUpdates has two phases, because a server knows the time of its restore only after a restart.
func (u *upkeep) measureUpdates() error {
	for _, s := range u.shops {
		if err := cmp.Or(failed(s.start(0)), s.request("write", 0)); err != nil {
			return err
		}
	}
	if err := u.measurePhase("never restarted"); err != nil {
		return err
	}
	for _, s := range u.shops {
		if _, err := s.start(u.records); err != nil {
			return err
		}
	}
	return u.measurePhase("restarted before")
}

// measurePhase updates all shops at the same time, kills each as it begins a snapshot, and times their restarts.
func (u *upkeep) measurePhase(phase string) error {
	watches := map[*shopSite]*snapshotWatch{}
	for _, s := range u.shops {
		if err := s.request("snapshot", 0); err != nil {
			return err
		}
		watches[s] = &snapshotWatch{dir: s.job.Path}
	}
	if err := u.withAllShops(func(s *shopSite) error { return s.updateUntilKilled(watches[s], watches[u.shops[0]]) }); err != nil {
		return err
	}
	for _, s := range u.shops {
		w := watches[s]
		fmt.Printf("%s, %s: %d snapshots of %s for %s updates in %s\n", phase, s.system, w.count.Load(), formatMiB(w.newestBytes),
			formatCount(float64(w.updates)), w.took.Round(time.Second))
		if err := os.Rename(s.job.Path, s.killedPath); err != nil {
			return err
		}
	}
	return cmp.Or(
		u.addLine(phase+": bytes of snapshots for one update", 1, formatCount, func(s *shopSite) (float64, error) {
			return float64(watches[s].bytes) / float64(watches[s].updates), nil
		}),
		u.addLine(phase+": a restart after a kill", u.timedRounds(), formatMillis, (*shopSite).restartCopy),
		u.withAllShops(func(s *shopSite) error { return os.Rename(s.killedPath, s.job.Path) }),
	)
}

// measureSpace finds the peak of the disk while all rows change, and that of the memory during a start.
func (u *upkeep) measureSpace() error {
	for _, indexes := range []int{0, shopIndexesMax} {
		title := fmt.Sprintf("%d indexes: peak disk space ÷ snapshot", indexes)
		err := u.addLine(title, 1, func(copies float64) string { return fmt.Sprintf("%.1f", copies) }, func(s *shopSite) (float64, error) {
			s.job.Indexes = indexes
			return s.peakCopies()
		})
		if err != nil {
			return err
		}
	}
	for _, storage := range []string{"in memory", "on disk"} {
		for _, indexes := range []int{0, shopIndexesMax} {
			title := fmt.Sprintf("%d indexes, %s: peak memory of a start", indexes, storage)
			err := u.addLine(title, min(3, u.timedRounds()), func(bytes float64) string { return formatMiB(int64(bytes)) }, func(s *shopSite) (float64, error) {
				s.job.Indexes, s.job.Disk = indexes, storage == "on disk"
				return s.peakMemoryOfStart()
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// start returns the seconds until the server has executed a new command. The shop must then have that many orders.
func (s *shopSite) start(orders int) (seconds float64, err error) {
	began := time.Now()
	if s.process, err = s.startWorker(s.system, s.job); err != nil {
		return 0, err
	}
	var status shopStatus
	if err := s.process.output.Decode(&status); err != nil { // No timeout suits every size.
		return 0, s.process.failure(err)
	}
	if status.Orders != int64(orders) {
		return 0, s.process.failure(fmt.Errorf("the shop has %d orders instead of %d", status.Orders, orders))
	}
	return time.Since(began).Seconds(), nil
}

func (s *shopSite) kill() {
	if s.process != nil {
		s.process.kill()
		<-s.process.ended
	}
}

func (s *shopSite) request(verb string, number int) error {
	return failed(s.status(verb, number))
}

// status has no timeout, because none suits every size.
func (s *shopSite) status(verb string, number int) (status shopStatus, err error) {
	if _, err = fmt.Fprintln(s.process.input, verb, number); err == nil {
		err = s.process.output.Decode(&status)
	}
	if err != nil {
		err = s.process.failure(err)
	}
	return status, err
}

// updateUntilKilled counts the shop's snapshots in w until both w and first have enough. It then kills the server during its
// next snapshot, when a restart has the most to replay.
func (s *shopSite) updateUntilKilled(w, first *snapshotWatch) error {
	if err := cmp.Or(failed(w.poll()), s.request("update", updatesPerSecond)); err != nil {
		return err
	}
	for began := time.Now(); time.Since(began) < upkeepTimeout; {
		select {
		case <-s.process.ended:
			return s.process.failure(errors.New("it has ended during the updates"))
		case <-time.After(snapshotPollInterval):
		}
		found, err := w.poll()
		if err != nil {
			return err
		}
		if found.hasFinished {
			status, err := s.status("status", 0)
			if err != nil {
				return err
			}
			w.updates, w.took = status.Updates, time.Since(began)
		}
		if found.hasBegun && min(w.count.Load(), first.count.Load()) >= upkeepSnapshots {
			s.kill()
			if found, err = w.poll(); err == nil && found.hasFinished {
				err = errors.New("a snapshot has ended before the kill; raise -records")
			}
			return err
		}
	}
	return fmt.Errorf("%s has not taken %d snapshots in %s", s.system, upkeepSnapshots+1, upkeepTimeout)
}

// restartCopy times a start in a copy of the killed server's directory, because the start itself soon takes a snapshot.
func (s *shopSite) restartCopy() (float64, error) {
	if err := cmp.Or(execute(s.ctx, "cp", "-a", s.killedPath, s.job.Path), execute(s.ctx, "sync", "-f", s.job.Path)); err != nil {
		return 0, err
	}
	took, err := s.start(s.records)
	s.kill()
	return took, errors.Join(err, discard(s.job.Path))
}

// peakCopies fills a new shop, and rewrites it. It divides the peak of the snapshots and the working space by the size of one
// snapshot. The shop's directory then has a snapshot of all entries.
func (s *shopSite) peakCopies() (float64, error) {
	if err := cmp.Or(discard(s.job.Path), failed(s.start(0))); err != nil {
		return 0, err
	}
	defer s.kill()
	done := make(chan error, 1)
	go func() {
		var err error
		for revision := 0; revision <= upkeepRewrites && err == nil; revision++ {
			err = cmp.Or(s.request("write", revision), s.request("snapshot", 0))
		}
		done <- err
	}()
	for peak := int64(0); ; {
		select {
		case <-time.After(10 * snapshotPollInterval):
			peak = max(peak, stateBytes(filepath.Join(s.job.Path, "snapshots"))+stateBytes(filepath.Join(s.job.Path, "tables")))
		case err := <-done:
			w := snapshotWatch{dir: s.job.Path}
			err = cmp.Or(err, failed(w.poll()))
			return float64(peak) / float64(w.newestBytes), err
		}
	}
}

func (s *shopSite) peakMemoryOfStart() (float64, error) {
	if _, err := s.start(s.records); err != nil {
		return 0, err
	}
	defer s.kill()
	var m meter
	peak := m.usage(processes{s.process}).peakBytes
	return float64(peak), m.err
}

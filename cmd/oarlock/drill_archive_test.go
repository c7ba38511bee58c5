package main

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// drillRetention is the retention of the archives that delete objects during a drill.
const drillRetention = 10 * time.Second

// drillArchive is the archive of the running cluster. Either `oarlock archive` writes it, or the servers do.
type drillArchive struct {
	dir      string
	prunes   bool       // the retention is drillRetention
	process  *testNode  // nil if the servers write the archive
	began    time.Time  // when the archive had its first state
	verified raft.Index // the newest full backup that was restored
}

// configureArchive chooses how a new cluster is archived.
func (d *drill) configureArchive(c *config.Config) {
	d.archive = drillArchive{dir: filepath.Join(d.t.TempDir(), "archive"), prunes: !d.short && d.random.IntN(2) == 0}
	c.Archive.Interval, c.Archive.FullInterval = 250*time.Millisecond, 10*time.Second
	if d.archive.prunes {
		c.Archive.Retention = drillRetention
	}
	if d.random.IntN(3) == 0 {
		c.Archive.Directory = d.archive.dir
	}
}

// startArchiver starts `oarlock archive`, unless the servers write the archive.
func (d *drill) startArchiver() {
	if d.conf.Archive.Directory == "" {
		d.archive.process, _ = d.begin(d.soak, "archive", d.path, d.archive.dir)
	}
}

// awaitArchive waits until the archive can restore the present.
func (d *drill) awaitArchive() {
	d.t.Helper()
	awaitArchived(d.t, d.archive.process, d.archive.dir, time.Now())
	if d.archive.began.IsZero() {
		d.archive.began = time.Now()
	}
}

// awaitArchived waits until an archive reaches a time. archiver may be nil.
func awaitArchived(t *testing.T, archiver *testNode, dir string, at time.Time) {
	t.Helper()
	eventually(t, "the archive reaches "+at.Format(clockFormat), func() error {
		log := ""
		if archiver != nil {
			log = archiver.log.String()
			require.False(t, archiver.hasExited(), "the archiver has stopped: %s", archiver.log)
		}
		info, err := archive.Describe(t.Context(), archive.Directory(dir))
		if n := len(info.Ranges); err != nil || n == 0 || info.Ranges[n-1].To.Before(at) {
			sleep(t.Context(), 100*time.Millisecond)
			return fmt.Errorf("it has %v: %w\n%s", info.Ranges, err, log)
		}
		return nil
	})
}

// describeArchive returns the contents of the archive. The retention must have kept the states that it promises.
func (d *drill) describeArchive() archive.Info {
	d.t.Helper()
	info, err := archive.Describe(d.t.Context(), archive.Directory(d.archive.dir))
	require.NoError(d.t, err)
	require.Empty(d.t, info.Unreadable)
	require.NotEmpty(d.t, info.Fulls)
	oldest := info.Fulls[0].Taken
	require.True(d.t, oldest.Before(d.archive.began) || d.archive.prunes && time.Since(oldest) > drillRetention,
		"the archive began before %s, but its oldest full backup is from %s", d.archive.began, oldest)
	return info
}

// wasPruned reports whether the retention has deleted a state, which it may do at any moment.
func (d *drill) wasPruned(source string, c cut) bool {
	if source != d.archive.dir || !d.archive.prunes {
		return false
	}
	oldest := d.describeArchive().Ranges[0]
	return c.excludes(ledgerMoment{oldest.From, oldest.First - 1})
}

// verifyFullBackups restores those full backups of the archive that no earlier call has restored.
func (d *drill) verifyFullBackups(fulls []archive.Full) {
	for _, full := range fulls {
		if full.Index > d.archive.verified {
			d.archive.verified = full.Index
			c := cut{from: full.Taken, index: full.Index}
			d.mustVerify(drillPoint{source: d.archive.dir, until: fmt.Sprint(full.Index)}, c)
		}
	}
}

// restoreFromArchive restores a time during the step's fault. Half of the faults also stop the archiver.
func (d *drill) restoreFromArchive() {
	a, f := &d.archive, d.fault
	stops, kills := d.random.IntN(2) == 0 && a.process != nil, d.random.IntN(2) == 0
	if stops && kills {
		a.process.kill()
	} else if stops {
		require.Zero(d.t, a.process.terminate(), "%s", a.process.log)
	}
	began := time.Now()
	d.notes = nil
	if heal := f.kind.inject(d.soak, f); heal != nil {
		sleep(d.t.Context(), f.duration)
		heal()
	}
	d.detail("%s %v; in the servers: %t, archiver stopped: %t", f, d.notes, a.process == nil, stops)
	if stops {
		d.startArchiver()
	}
	d.settle()
	suspect := began.Add(d.between(time.Since(began)))
	d.awaitArchive()
	info := d.describeArchive()
	d.observe()
	d.verifyTime(a.dir, suspect)
	if d.short {
		return
	}
	r := info.Ranges[int(d.random.Float64()*float64(len(info.Ranges)))]
	d.verifyIndex(a.dir, r.First+raft.Index(d.random.Float64()*float64(r.Last-r.First+1)))
	reach := began.Sub(a.began)
	if a.prunes {
		reach = min(reach, drillRetention/2)
	}
	earlier := began.Add(-d.between(reach))
	file := filepath.Join(d.t.TempDir(), "exported.backup")
	if d.random.IntN(2) == 0 && d.run("backup", "--from-archive", a.dir, "--until", formatUntil(earlier), file).code == 0 {
		d.mustVerify(drillPoint{source: file}, cutAt(earlier))
	} else {
		require.NoFileExists(d.t, file)
		d.verifyTime(a.dir, earlier)
	}
}

// closeArchive verifies what is left of the archive after its cluster has died, together with the archiver.
func (d *drill) closeArchive() {
	a := &d.archive
	if a.process != nil {
		require.False(d.t, a.process.hasExited(), "the archiver has stopped: %s", a.process.log)
		a.process.kill()
	}
	info := d.describeArchive()
	d.verifyFullBackups(info.Fulls)
	ranges := info.Ranges
	d.tally.add("archive without a gap", len(ranges) == 1)
	a.prunes = false // Nothing is deleted any more, so later steps can use the newest state.
	if r := d.run("backup", "--check", a.dir); len(ranges) == 1 {
		require.Zero(d.t, r.code, r.output)
	}
	newest := ranges[len(ranges)-1]
	d.mustVerify(drillPoint{source: a.dir}, cut{from: newest.To.Add(-time.Second), index: newest.Last})
}

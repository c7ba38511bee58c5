package compat

import (
	"archive/zip"
	"context"
	"encoding/json"
	"flag"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

var to = flag.String("to", "", "directory for the recording")

func TestRecord(t *testing.T) {
	for _, kind := range []string{"segments", "pebble"} {
		dir := t.TempDir()
		s := startDepot(t, dir, func(o oarlock.Options) (*oarlock.Node, error) {
			o.Cluster = "depot on " + kind
			o.Settings = map[string]string{
				"log.kind": kind, "log.segment_bytes": "1 MiB", "log.memtable_bytes": "1 MiB", "limits.session_expiry": "1000h",
			}
			if kind == "pebble" {
				o.Machine = firstVersion()
			}
			return oarlock.Create(o)
		})
		for _, set := range [][2]string{{"deleted", "memory"}, {"memory", "memory"}, {"disk", "disk"}} {
			_, err := s.CreateShards(s.ctx, set[0], oarlock.ShardOptions{Kind: set[1], Count: 2})
			require.NoError(t, err)
			if set[0] == "memory" { // From level 3, the next set begins above the indexes of the deleted one.
				require.NoError(t, s.DeleteShards(s.ctx, "deleted"))
			}
		}
		stopArchiver, awaitArchived := func() {}, func() (_ time.Time) { return }
		if kind == "segments" { // Backups and archives do not depend on the log.
			stopArchiver, awaitArchived = startArchiver(s, filepath.Join(dir, "archive"))
		}
		awaitArchived()

		var r recording
		s.run(1)
		time.Sleep(time.Second) // The short timer fires.
		r.First, r.FirstTime = s.state(true), awaitArchived()
		time.Sleep(2 * time.Second)
		groups, err := s.Client().Groups(s.ctx)
		require.NoError(t, err)
		for _, group := range groups {
			require.NoError(t, s.Server().TakeSnapshot(s.ctx, group))
		}
		if kind == "pebble" { // The databases write table files, and the log gets the entry that migrates the depot.
			require.NoError(t, s.Server().CloseNow())
			s.stop()
			s = startDepot(t, dir, oarlock.Start)
			require.Eventually(t, func() bool {
				status, err := s.Client().Upgrade(s.ctx, oarlock.UpgradeShow)
				return err == nil && status.Version == 2
			}, time.Minute, 100*time.Millisecond)
		}
		r.Sessions = runInSessions(s, 2)
		time.Sleep(time.Second)
		r.Stored = s.state(true)
		if kind == "segments" {
			_, err = s.BackupFile(s.ctx, filepath.Join(dir, "set.backup"), oarlock.BackupOptions{})
			require.NoError(t, err)
			_, err = s.BackupFile(s.ctx, filepath.Join(dir, "history.backup"), oarlock.BackupOptions{History: true})
			require.NoError(t, err)
		}
		awaitArchived()
		stopArchiver()
		if kind == "segments" { // The other store gets the snapshots that a clean stop takes at level 2.
			require.NoError(t, s.Server().CloseNow())
		}
		s.stop()
		writeZip(t, dir, filepath.Join(*to, kind+".zip"))

		s = startDepot(t, dir, oarlock.Start)
		r.Results, r.Final = s.run(3), s.state(false)
		text, err := json.MarshalIndent(r, "", "\t")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(*to, kind+".json"), append(text, '\n'), 0o644))
	}
}

// firstVersion returns the depot as it was before it counted pieces.
func firstVersion() oarlock.StateMachine {
	model := oarlock.ModelOf(&depot{Stock: map[string]int64{"nail": 5}}).Named("depot").Errors(errSoldOut).OnTimer("Reserved", (*depot).expire)
	oarlock.NewCommand(model, "place", (*depot).place)
	oarlock.NewQuery(model, "show", (*depot).show)
	return model.New()
}

func runInSessions(s *depotServer, round int) (done []sessionCall) {
	sessions := map[raft.GroupID]uint64{}
	for i, c := range s.calls(round) {
		var err error
		if sessions[c.Group] == 0 {
			sessions[c.Group], err = s.Server().OpenSession(s.ctx, c.Group)
			require.NoError(s.t, err)
		}
		d := sessionCall{call: c, Session: sessions[c.Group], Sequence: uint64(i + 1)}
		d.Result, d.Index, err = s.Server().ProposeIndexed(s.ctx,
			server.Proposal{Group: c.Group, Session: d.Session, Sequence: d.Sequence, Floor: 1, Command: c.Command})
		require.NoError(s.t, err)
		done = append(done, d)
	}
	return done
}

// startArchiver also returns a function that waits until the archive can restore the current state, and returns its time.
func startArchiver(s *depotServer, dir string) (stop func(), await func() time.Time) {
	ctx, cancel := context.WithCancel(s.ctx)
	ended := make(chan error)
	go func() {
		ended <- archive.Run(ctx, s.Client(), archive.Directory(dir), archive.Options{Interval: 300 * time.Millisecond})
	}()
	stop = func() {
		cancel()
		s.t.Log("the archiver has ended:", <-ended)
	}
	return stop, func() time.Time {
		for {
			at := time.Now().Add(1500 * time.Millisecond)
			time.Sleep(12 * time.Second) // An idle shard is written every 30 intervals.
			_, err := archive.Export(s.ctx, archive.Directory(dir), archive.Point{Time: at}, io.Discard)
			if err == nil {
				return at.UTC()
			}
			require.NoError(s.t, s.ctx.Err(), "%v", err)
		}
	}
}

// writeZip leaves out the disk reserve, as docs/reference/data-directory.md allows.
func writeZip(t *testing.T, dir, path string) {
	require.NoError(t, filepath.WalkDir(dir, func(name string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasPrefix(filepath.Base(name), "reserve") {
			return os.Remove(name)
		}
		return err
	}))
	file, err := os.Create(path)
	require.NoError(t, err)
	w := zip.NewWriter(file)
	require.NoError(t, w.AddFS(os.DirFS(dir)))
	require.NoError(t, w.Close())
	require.NoError(t, file.Close())
}

func writeJSON(t *testing.T, name string, recording any) {
	text, err := json.MarshalIndent(recording, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(*to, name+".json"), append(text, '\n'), 0o644))
}

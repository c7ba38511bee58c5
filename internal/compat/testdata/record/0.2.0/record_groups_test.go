package compat

import (
	"archive/zip"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

var (
	to      = flag.String("to", "", "directory for the recording")
	command = flag.String("command", "", "the command of 0.2.0")
)

type diary struct{ Lines []string }

var diaryModel = oarlock.NewModel(&diary{}, func(d *diary, _ oarlock.Entry, line string) ([]string, error) {
	d.Lines = append(d.Lines, line)
	return d.Lines, nil
})

// Group 1 has a Model, and group 2 a key-value store. Only server 1 has snapshots, and server 3 lacks the last write.
func TestRecordGroups(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	dir := t.TempDir()
	path := filepath.Join(dir, "cluster.toml")
	require.NoError(t, exec.Command(*command, "init", path, "--port", "4695").Run())
	conf, err := config.Load(path)
	require.NoError(t, err)
	var servers []*config.Server
	for _, m := range conf.Members {
		s, err := conf.OpenServer(m.ID, diaryModel.New(), slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		o, err := conf.GroupOptions(s.Member, config.Group{ID: 2, StateMachine: kv.New(), Founders: []raft.ServerID{1, 2, 3}})
		require.NoError(t, err)
		require.NoError(t, s.OpenGroup(o))
		servers = append(servers, s)
	}
	first, second := connect(t, conf, 1), connect(t, conf, 2)
	var lines []string
	write := func(line string) {
		lines, err = diaryModel.Propose(ctx, first, line)
		require.NoError(t, err)
		_, err = second.Propose(ctx, kv.Append([]byte("lines"), fmt.Append(nil, line, ";")))
		require.NoError(t, err)
	}
	write("in a snapshot")
	for group := raft.GroupID(1); group <= 2; group++ {
		require.NoError(t, servers[0].TakeSnapshot(ctx, group))
	}
	write("in all logs")
	require.NoError(t, servers[2].Close())
	write("not on server 3")
	require.NoError(t, first.Close())
	require.NoError(t, second.Close())
	require.NoError(t, servers[1].Close())
	require.NoError(t, servers[0].Close())

	writeZip(t, dir, filepath.Join(*to, "groups.zip"))
	text, err := json.Marshal(lines)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(*to, "groups.json"), append(text, '\n'), 0o644))
}

func connect(t *testing.T, conf *config.Config, group raft.GroupID) *client.Client {
	c, err := client.New(client.Options{Addresses: conf.ClientAddresses(), Servers: []string{conf.Members[0].Address}, Group: group})
	require.NoError(t, err)
	return c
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

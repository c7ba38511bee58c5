package main

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
)

func TestLogLevelsChangeWhileAServerRuns(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cluster.toml")
	conf, err := config.Generate(1, "data", 4501)
	require.NoError(t, err)
	write := func(levels string) {
		require.NoError(t, conf.Set("logging.levels", levels))
		require.NoError(t, os.RemoveAll(path))
		require.NoError(t, conf.Write(path))
	}
	write("raft=warn,info")
	conf, err = config.Load(path)
	require.NoError(t, err)
	var out bytes.Buffer
	log, err := openLog(conf, &out)
	require.NoError(t, err)
	raft, other := log.With(config.ComponentKey, "raft"), log.With(config.ComponentKey, "server").WithGroup("more")
	written := func() string {
		out.Reset()
		raft.Debug("r-debug")
		raft.Info("r-info")
		other.Debug("o-debug")
		other.Info("o-info", "key", 1)
		var all []string
		for line := range strings.Lines(out.String()) {
			_, message, _ := strings.Cut(line, "msg=")
			all = append(all, strings.Fields(message)[0])
		}
		return strings.Join(all, " ")
	}
	require.Equal(t, "o-info", written())
	require.Contains(t, out.String(), "more.key=1")
	write("raft=debug,error")
	require.Equal(t, "o-info", written(), "nobody has asked for it")
	log.reload()
	require.Equal(t, "r-debug r-info", written())
	require.NoError(t, os.WriteFile(path, []byte("nonsense"), 0o600))
	out.Reset()
	log.reload()
	require.Equal(t, "r-debug r-info", written())
}

func TestReloadSaysThatChangedRightsNeedARestart(t *testing.T) {
	for want, rights := range map[bool]config.Rights{false: {Read: []string{}, Admin: []string{"a"}}, true: {Admin: []string{"b"}}} {
		running, edited := config.Default(), config.Default()
		running.Rights.Admin, edited.Rights = []string{"a"}, rights
		var out bytes.Buffer
		log, err := openLog(running, &out)
		require.NoError(t, err)
		log.load = func() (*config.Config, error) { return edited, nil }
		log.reload()
		require.Equal(t, want, strings.Contains(out.String(), "only after a restart"))
	}
}

func TestLogFormatCanBeSetToJSON(t *testing.T) {
	conf, err := config.Generate(1, "data", 4501)
	require.NoError(t, err)
	conf.Logging.Format = config.LogJSON
	var out bytes.Buffer
	log, err := openLog(conf, &out)
	require.NoError(t, err)
	log.Info("a line", config.ComponentKey, "server")
	var line map[string]string
	require.NoError(t, json.Unmarshal(out.Bytes(), &line))
	require.Equal(t, "a line", line["msg"])
	require.Equal(t, "server", line["component"])
	t.Setenv(config.LevelsVariable, "error")
	conf.Logging.Levels = "debug"
	out.Reset()
	log, err = openLog(conf, &out)
	require.NoError(t, err)
	log.Info("a line")
	require.Empty(t, out.String(), "the environment comes first")
	t.Setenv(config.LevelsVariable, "")
	conf.Logging.Levels = "rafd=debug"
	_, err = openLog(conf, &out)
	require.ErrorContains(t, err, `unknown component "rafd"`)
}

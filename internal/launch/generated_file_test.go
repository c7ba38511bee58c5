package launch

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestEditOfGeneratedFileIsKeptAndNamed(t *testing.T) {
	for name, edit := range map[string]struct {
		old, new   string
		noChecksum bool
		kept       bool
		keys       string
	}{
		"none":              {},
		"comment":           {old: "[log]", new: "[log] # mine", kept: true},
		"new key":           {old: "# read = []", new: `read = ["a"]`, kept: true, keys: "of rights.read;"},
		"deleted key":       {old: "insecure = true", kept: true, keys: "of cluster.insecure;"},
		"before the header": {new: "start.no_bootstrap = true\n", kept: true, keys: "of start.no_bootstrap;"},
		"invalid":           {old: "# read = []", new: "raed = []", kept: true, keys: "rights.raed"},
		"older file":        {noChecksum: true},
		"older, edited":     {old: "# repair = false", new: "repair = true", noChecksum: true, kept: true, keys: "of log.repair;"},
	} {
		t.Run(name, func(t *testing.T) {
			o := Options{Cluster: "shop", ID: 1, Dir: t.TempDir(), Insecure: true}
			var log strings.Builder
			start := func() (*generatedFile, string) {
				c, err := ConfigOfRun(o, twoMembers...)
				require.NoError(t, err)
				g := &generatedFile{dir: o.dir()}
				require.NoError(t, g.save(c, slog.New(slog.NewTextHandler(&log, nil))))
				content, err := os.ReadFile(g.dir.ClusterFile())
				require.NoError(t, err)
				return g, string(content)
			}
			start()
			o.Cluster = "other" // A change of the options is not an edit.
			_, generated := start()
			edited := strings.Replace(generated, edit.old, edit.new, 1)
			if edit.noChecksum {
				_, edited, _ = strings.Cut(edited, "\n")
			}
			require.NoError(t, os.WriteFile(o.dir().ClusterFile(), []byte(edited), 0o600))
			start()
			g, again := start()
			require.Equal(t, generated, again)
			require.Equal(t, edit.keys != "", len(g.notes()) > 0)
			require.Contains(t, strings.Join(g.notes(), ""), edit.keys)
			require.Contains(t, log.String(), edit.keys)
			copies, err := g.dir.KeptClusterFiles()
			require.NoError(t, err)
			require.Equal(t, edit.kept, len(copies) > 0)
			require.Equal(t, edit.kept, log.Len() > 0)
			for _, path := range copies {
				content, err := os.ReadFile(path)
				require.NoError(t, err)
				require.Equal(t, edited, string(content))
				require.NoError(t, os.Remove(path))
			}
			require.Empty(t, g.notes())
		})
	}
}

func TestChangedListIsNoEditOfAFileWithoutAChecksum(t *testing.T) {
	for edit, want := range map[string]string{"# repair = false": "", "repair = true": "log.repair"} {
		o := Options{Cluster: "shop", ID: 1, Dir: t.TempDir()}
		before, err := ConfigOfRun(o, twoMembers[0], raft.Member{ID: 2, Address: "127.0.0.1:7002"}, raft.Member{ID: 3, Address: "127.0.0.1:7003"})
		require.NoError(t, err)
		after, err := ConfigOfRun(o, twoMembers...)
		require.NoError(t, err)
		var old, current strings.Builder
		require.NoError(t, before.Encode(&old))
		require.NoError(t, after.Encode(&current))
		content := "# The server writes this file at every start, from its options. Do not edit it.\n" +
			strings.Replace(old.String(), "# repair = false", edit, 1)
		require.NoError(t, os.WriteFile(o.dir().ClusterFile(), []byte(content), 0o600))
		require.Equal(t, want != "", (&generatedFile{dir: o.dir()}).isEdited(after, current.String()))
		require.Equal(t, want, droppedKeys(o.dir().ClusterFile(), after, current.String()))
	}
}

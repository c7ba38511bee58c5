package node

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/raft"
)

func gzipped(t *testing.T, content []byte) []byte {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return packed.Bytes()
}

func tarred(t *testing.T, name string, content []byte) []byte {
	var packed bytes.Buffer
	w := tar.NewWriter(&packed)
	require.NoError(t, w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))}))
	_, err := w.Write(content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return packed.Bytes()
}

func TestArchiveInTheDataDirectoryBeginsNoEmptyCluster(t *testing.T) {
	for _, place := range []string{".", "nightly", "archive/id"} {
		s := &Spec{List: new(List)}
		s.Self.Dir = datadir.Dir(t.TempDir())
		require.NoError(t, os.WriteFile(s.Self.Dir.Path("assets.zst"), []byte("other"), 0o600))
		require.NoError(t, s.awaitMisnamedBackups())
		require.NoError(t, os.CopyFS(s.Self.Dir.Path(place), os.DirFS("../../archive/testdata/v1")))
		require.ErrorContains(t, s.awaitMisnamedBackups(), "the archive "+s.Self.Dir.Path(place)+" was not restored")
	}
}

func TestPackedBackupsAreNamedButOtherFilesAreNot(t *testing.T) {
	var file bytes.Buffer
	_, err := backup.NewWriter(&file, backup.Info{
		Cluster: raft.ClusterID{1}, Last: 1,
		Snapshot: raft.SnapshotMeta{Group: 1, Index: 1, Term: 1, Size: 1, Membership: raft.Membership{Voters: []raft.Member{{ID: 1, Store: raft.StoreID{1}, Address: "a:1"}}}},
	})
	require.NoError(t, err)
	for random := rand.New(rand.NewPCG(1, 1)); file.Len() < 100*headBytes; {
		file.WriteByte(byte(random.IntN(100)))
	}
	text := []byte("a line of the application's own log\n")
	packed := map[string][]byte{"restore.backup.gz": gzipped(t, file.Bytes()), "backups.tar.gz": gzipped(t, text), "restore.backup.gpg": text}
	if _, err := os.Stat("/proc/self/fd"); err == nil {
		packed["monday"] = gzipped(t, file.Bytes())
		packed["nightly.tar"] = tarred(t, "monday", file.Bytes())
		packed["nightly.tgz"] = gzipped(t, packed["nightly.tar"])
		objects, err := os.ReadDir("../../archive/testdata/v1")
		require.NoError(t, err)
		packed["archive.tgz"] = gzipped(t, tarred(t, "shop/"+objects[0].Name(), text))
	}
	for _, tool := range []string{"zstd", "xz", "bzip2", "lz4"} {
		if _, err := exec.LookPath(tool); err != nil {
			continue
		}
		command := exec.CommandContext(t.Context(), tool, "-c", "-1")
		command.Stdin = bytes.NewReader(file.Bytes()[:headBytes])
		packed["daily.backup."+tool], err = command.Output()
		require.NoError(t, err)
	}
	reportsOf := func(name string, content []byte) []string {
		s := &Spec{List: new(List)}
		s.Self.Dir = datadir.Dir(t.TempDir())
		require.NoError(t, os.WriteFile(s.Self.Dir.Path(name), content, 0o600))
		return s.describeMisnamedBackups()
	}
	for name, content := range packed {
		reports := reportsOf(name, content)
		require.Len(t, reports, 1, name)
		require.Contains(t, reports[0], name+" was not restored, because it is compressed")
	}
	zip := []byte("PK\x03\x04 and so on")
	require.Len(t, reportsOf("backup.zip", zip), 1)
	others := map[string][]byte{"app.log.1.gz": gzipped(t, text), "backup.log": text, "secrets.gpg": text, "backup.gz": nil, "assets.zip": zip}
	others["logs.tgz"] = gzipped(t, tarred(t, "app.log", text))
	for name, content := range others {
		require.Empty(t, reportsOf(name, content), name)
	}
}

package backup_test

import (
	"bytes"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

func TestStateOfUnknownSizeComesBack(t *testing.T) {
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	for _, size := range []int{0, 1, 200, 256<<10 - 1, 256 << 10, 512<<10 + 1, random.IntN(1 << 20)} {
		state := make([]byte, size)
		_, _ = rand.NewChaCha8([32]byte{byte(seed)}).Read(state)
		path := filepath.Join(t.TempDir(), "state.backup")
		info := backup.Info{
			Application: strings.Repeat("a", random.IntN(300)), Snapshot: raft.SnapshotMeta{Group: 1, Term: 1, Index: 1 << random.IntN(52)},
		}
		written, err := backup.CreateFileFromState(path, info, func(to io.Writer) error {
			for part := range slices.Chunk(state, 1+random.IntN(1<<random.IntN(21))) {
				if _, err := to.Write(part); err != nil {
					return err
				}
			}
			return nil
		})
		require.NoError(t, err, "seed %d", seed)
		require.Equal(t, []any{info.Application, info.Snapshot.Index}, []any{written.Application, written.Last})
		require.NoError(t, backup.WithFile(path, func(from io.Reader) error {
			r, err := backup.NewReader(from)
			require.NoError(t, err)
			got, err := io.ReadAll(r)
			require.True(t, bytes.Equal(state, got), "seed %d", seed)
			return err
		}))
	}
}

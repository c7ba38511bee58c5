package programs

import (
	"io"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
)

// 0.3.0 renamed SetBack, and made a backup file replace only an older backup of the same cluster.
func TestBackupFileIsRefreshedAndSetBack(t *testing.T) {
	ctx := begin(t)
	node := running(t)(oarlock.Create(options(t, 1, words.New())))
	file := filepath.Join(t.TempDir(), "daily.backup")
	for range 2 {
		count(ctx, t, node, "kept")
		require.NoError(t, backup.CreateFile(file, func(to io.Writer) error {
			_, err := node.Backup(ctx, to)
			return err
		}))
	}
	count(ctx, t, node, "lost")
	require.NoError(t, node.SetBack(ctx, file, oarlock.SetBackOptions{}))
	require.Equal(t, 3, count(ctx, t, node, "kept"))
	require.Equal(t, 1, count(ctx, t, node, "lost"))
}

package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

type (
	firstOrchard struct {
		Grounds
		Trees oarlock.Table[int, firstTree]
		Plots oarlock.Table[int, struct{ Size int }]
	}
	firstTree struct {
		Trunk  branch
		Labels *structpb.Struct
	}
)

// The fills run by the clock. If the disk is so slow that they finish before the server is killed, this test fails.
func TestRecordOrchard(t *testing.T) {
	first := oarlock.NewModel(&firstOrchard{}, func(o *firstOrchard, _ oarlock.Entry, n int) (int, error) {
		return plant(&o.Grounds, &o.Trees, n, func(b branch, labels *structpb.Struct) firstTree { return firstTree{b, labels} })
	}).Named("orchard")
	ploughing := oarlock.NewCommand(first, "plough", func(o *firstOrchard, _ oarlock.Entry, _ struct{}) (int, error) {
		return plough(&o.Plots, func(size int) struct{ Size int } { return struct{ Size int }{size} })
	})
	dir := t.TempDir()
	s := startHarbor(t, dir, tablesIn("memory"), first.New())
	session, err := s.Server().OpenSession(s.ctx, 1)
	require.NoError(t, err)
	var calls []sessionCall
	execute := func(command []byte) {
		calls = append(calls, s.execute(sessionCall{call: call{1, command}, Session: session, Sequence: uint64(len(calls) + 1)}))
	}
	execute(ploughing.Encode(struct{}{}))
	for n := range 10 {
		execute(first.Encode(n))
	}
	require.NoError(t, s.Close())

	s = startHarbor(t, dir, tablesIn("memory"), newOrchardModel().New())
	testcluster.Wait(t, "a third of the plots is filled", func() bool { return strings.Contains(s.state(), "{40 a}") })
	execute(first.Encode(11))
	_, err = s.BackupFile(s.ctx, filepath.Join(dir, "last.backup"), oarlock.BackupOptions{})
	require.NoError(t, err)
	execute(first.Encode(13)) // It is undone, so the store and the backup have the same state.
	require.NoError(t, s.Server().CloseNow())
	require.NoError(t, s.Close())

	copied, machine := t.TempDir(), newOrchardModel().New()
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	s = startHarbor(t, copied, tablesIn("memory"), machine)
	require.Regexp(t, "^true false false", s.state())
	writeZip(t, dir, filepath.Join(*to, "orchard.zip"))
	r := continueOrchard(t, dir, tablesIn("memory"), calls)
	require.Equal(t, calls, r.Sessions)
	writeJSON(t, "orchard", r)
}

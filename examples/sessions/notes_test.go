package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
)

// This file has the recipes for updates and for pages that docs/go/tables.md describes.

type notebook struct {
	Notes oarlock.Table[string, note] // by title
}

type note struct {
	Title, Text string
	Revision    uint64 // 0 if the note does not exist
}

var errChanged = errors.New("the note has changed since it was read")

var notebookModel = oarlock.ModelOf(&notebook{}).Named("notebook").Errors(errChanged)

var getNote = oarlock.NewQuery(notebookModel, "get", func(s *notebook, title string) (note, error) {
	n, _ := s.Notes.Get(title)
	n.Title = title
	return n, nil
})

var saveNote = oarlock.NewCommand(notebookModel, "save", func(s *notebook, e oarlock.Entry, n note) (uint64, error) {
	if stored, _ := s.Notes.Get(n.Title); stored.Revision != n.Revision {
		return 0, errChanged
	}
	if len(n.Title)+len(n.Text) > 1<<20 {
		return 0, errors.New("the note is too long")
	}
	n.Revision = e.Index
	s.Notes.Put(n.Title, n)
	return n.Revision, nil
})

// update calls change again whenever another caller was faster.
func update(ctx context.Context, node *oarlock.Node, title string, change func(*note)) error {
	for pause := time.Millisecond; ; pause = min(2*pause, time.Second) {
		n, err := getNote.Ask(ctx, node, title)
		if err != nil {
			return err
		}
		change(&n)
		if _, err = saveNote.Propose(ctx, node, n); !errors.Is(err, errChanged) {
			return err // After an unknown outcome, a retry could apply the change twice.
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(rand.N(pause)):
		}
	}
}

var listNotes = oarlock.NewQuery(notebookModel, "list", func(s *notebook, cursor string) (oarlock.Page[string, note], error) {
	return s.Notes.Page(nil, cursor, 1000)
})

func eachNote(ctx context.Context, node *oarlock.Node, visit func(note)) error {
	for cursor := ""; ; {
		page, err := listNotes.Ask(ctx, node, cursor)
		for _, n := range page.Rows {
			visit(n)
		}
		if cursor = page.Next; cursor == "" {
			return err
		}
	}
}

// takeNotes deletes all notes, and returns them without regard to their size.
var takeNotes = oarlock.NewCommand(notebookModel, "take", func(s *notebook, _ oarlock.Entry, _ struct{}) (all []note, _ error) {
	for _, n := range s.Notes.All() {
		all = append(all, n)
	}
	s.Notes.Clear()
	return all, nil
})

func startNotebook(t *testing.T) (context.Context, *oarlock.Node) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	o := oarlock.Options{Cluster: t.Name(), ID: 1, Dir: t.TempDir(), Machine: notebookModel.New(), Logger: slog.New(slog.DiscardHandler)}
	node, err := oarlock.Run(ctx, o, oarlock.Member{ID: 1, Address: fmt.Sprint("127.0.0.1:", exampletest.FreePorts(t, 1))})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	require.NoError(t, node.WaitReady(ctx))
	return ctx, node
}

func TestConcurrentUpdatesLoseNoChange(t *testing.T) {
	t.Parallel()
	ctx, node := startNotebook(t)
	const letters = "abcdefgh"
	outcomes := make(chan error, len(letters))
	for _, letter := range letters {
		go func() { outcomes <- update(ctx, node, "list", func(n *note) { n.Text += string(letter) }) }()
	}
	for range letters {
		require.NoError(t, <-outcomes)
	}
	n, err := getNote.Ask(ctx, node, "list")
	require.NoError(t, err)
	require.ElementsMatch(t, []byte(letters), []byte(n.Text))
}

func TestUpdateNoticesANoteThatWasDeletedAndCreatedAgain(t *testing.T) {
	t.Parallel()
	ctx, node := startNotebook(t)
	write := func(text string) { require.NoError(t, update(ctx, node, "list", func(n *note) { n.Text = text })) }
	write("first")
	var seen []string
	require.NoError(t, update(ctx, node, "list", func(n *note) {
		seen = append(seen, n.Text)
		if len(seen) == 1 {
			_, err := takeNotes.Propose(ctx, node, struct{}{})
			require.NoError(t, err)
			write("second")
		}
	}))
	require.Equal(t, []string{"first", "second"}, seen)
}

func TestUpdateNoticesANoteThatWasSavedAfterARollback(t *testing.T) {
	t.Parallel()
	ctx, node := startNotebook(t)
	write := func(text string) { require.NoError(t, update(ctx, node, "list", func(n *note) { n.Text = text })) }
	write("good")
	file := filepath.Join(t.TempDir(), "backup")
	_, err := node.BackupFile(ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	write("wrong")
	var seen []string
	require.NoError(t, update(ctx, node, "list", func(n *note) {
		seen = append(seen, n.Text)
		if len(seen) == 1 {
			require.NoError(t, node.Rollback(ctx, file, oarlock.RollbackOptions{}))
			write("corrected")
		}
	}))
	require.Equal(t, []string{"wrong", "corrected"}, seen)
}

func TestPagesReturnMoreThanOneResultCanHold(t *testing.T) {
	t.Parallel()
	ctx, node := startNotebook(t)
	sizes := func() (found []int) {
		require.NoError(t, eachNote(ctx, node, func(n note) { found = append(found, len(n.Text)) }))
		return found
	}
	want := []int{1, 700 << 10, 700 << 10, 0, 2, 1<<20 - 1, 3}
	for i, size := range want {
		_, err := saveNote.Propose(ctx, node, note{Title: fmt.Sprint(i), Text: strings.Repeat("x", size)})
		require.NoError(t, err)
	}
	_, err := saveNote.Propose(ctx, node, note{Text: strings.Repeat("x", 1<<20+1)})
	require.ErrorContains(t, err, "too long")
	require.Equal(t, want, sizes())

	_, err = takeNotes.Propose(ctx, node, struct{}{})
	require.ErrorAs(t, err, new(*oarlock.Refused))
	require.Equal(t, want, sizes(), "the command is undone")
}

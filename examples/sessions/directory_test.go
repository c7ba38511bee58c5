package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

type directory struct {
	People    oarlock.Table[string, person]
	FillHosts oarlock.Fill // new in this release
}

type person struct {
	Mail string
	Host string // new in this release
}

var directoryModel = oarlock.ModelOf(&directory{}).Named("directory")

var _ = oarlock.NewFill(directoryModel, "FillHosts", "People", func(_ string, p person) (person, error) {
	_, p.Host, _ = strings.Cut(p.Mail, "@")
	return p, nil
})

var getHost = oarlock.NewCommand(directoryModel, "host", func(s *directory, _ oarlock.Entry, name string) (string, error) {
	p, _ := s.People.Get(name)
	return p.Host, nil
})

func TestFillGivesOldRowsTheNewField(t *testing.T) {
	type oldPerson struct{ Mail string }
	type oldDirectory struct {
		People oarlock.Table[string, oldPerson]
	}
	old := oarlock.ModelOf(&oldDirectory{}).NewWith(func(s *oldDirectory) { s.People.Put("ada", oldPerson{"ada@example.com"}) })
	snapshot, err := old.Snapshot()
	require.NoError(t, err)
	var saved bytes.Buffer
	_, err = snapshot.WriteTo(&saved)
	require.NoError(t, err)
	require.NoError(t, snapshot.Close())

	next := directoryModel.New()
	require.NoError(t, next.Restore(&saved))
	host, err := getHost.Propose(t.Context(), alone{next}, "ada")
	require.NoError(t, err)
	require.Equal(t, "example.com", host)
}

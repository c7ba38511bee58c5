package oarlock_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

func TestParseMembersReadsIDsAndAddresses(t *testing.T) {
	for _, between := range []string{",", ", ", " ", "\r\n", ",\n\t"} {
		members, err := oarlock.ParseMembers("7@a.example:4501" + between + "2@[::1]:4502\n")
		require.NoError(t, err)
		require.Equal(t, []oarlock.Member{{ID: 7, Address: "a.example:4501"}, {ID: 2, Address: "[::1]:4502"}}, members)
	}
}

func TestParseMembersNamesTheInvalidMember(t *testing.T) {
	for list, want := range map[string]string{
		"":                  `member "" is not ID@HOST:PORT`,
		" ,\n":              `member "" is not ID@HOST:PORT`,
		"1@a:1,2":           `member "2" is not ID@HOST:PORT`,
		"1=a:1":             `member "1=a:1" is not ID@HOST:PORT`,
		"0@a:1":             `member "0@a:1" is not ID@HOST:PORT`,
		"one@a:1":           `member "one@a:1" is not ID@HOST:PORT`,
		"1@a:1,":            "lacks a member before or after a comma",
		"1@a:1,2@b:1,\n":    "lacks a member before or after a comma",
		",1@a:1":            "lacks a member before or after a comma",
		"1@a:1, ,3@c:1":     "lacks a member before or after a comma",
		"1@a:1,2@b":         "member 2: ",
		"1@a:1,3@0.0.0.0:1": "member 3: ",
	} {
		_, err := oarlock.ParseMembers(list)
		require.ErrorContains(t, err, want, list)
	}
}

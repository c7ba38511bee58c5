package main

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestPageShowsThisCode(t *testing.T) {
	exampletest.RequirePageShows(t, "../../docs/go/tables.md", "second.go", "recipes_test.go", "directory_test.go",
		"../../test/messages/manual_test.go")
}

func TestMapMovesIntoTablesWhileTheClusterServes(t *testing.T) {
	var out strings.Builder
	require.NoError(t, run(&out, t.TempDir(), exampletest.FreePorts(t, 3)))
	counts := regexp.MustCompile(`have (\d+) of (\d+) sessions`).FindStringSubmatch(out.String())
	require.Equal(t, counts[2], counts[1])
}

func TestSecondReleaseCanFollowTheFirst(t *testing.T) {
	smtest.Run(t, second.New, smtest.Options{
		Previous: first.New,
		Command: func(r *rand.Rand) []byte {
			return logIn.Encode(login{fmt.Sprint(r.IntN(40)), fmt.Sprint(r.IntN(5)), time.Duration(r.IntN(60)) * time.Second})
		},
		Query: func(r *rand.Rand) []byte { return tokensOf.Encode(fmt.Sprint(r.IntN(5))) },
	})
}

// Tables need no model in a unit test.
func TestExpiredSessionLeavesTheIndex(t *testing.T) {
	var s state
	s.put(oarlock.Entry{}, "long", session{User: "ada", Due: 20})
	s.put(oarlock.Entry{}, "short", session{User: "ada", Due: 10})
	s.expire(oarlock.Entry{Time: 10}, "")
	require.Equal(t, []string{"long"}, s.tokensOf("ada"))
}

package main

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestStatusShowsMembersThatTheFileLacks(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startGroupCluster(t)
	oarlock(t, "member", "wait", c.path).succeeds(t)
	partial, path := c.conf.Clone(), filepath.Join(t.TempDir(), "partial.toml")
	partial.Members = partial.Members[:1]
	require.NoError(t, partial.Write(path))
	require.Regexp(t, `(?m)^3 +\S+ +3 +(leader|follower) `, oarlock(t, "status", path).stdout)

	e := oarlock(t, "status", path, "--json")
	require.Contains(t, e.stderr, "does not list member 3 at "+c.member(3).Address)
	var view statusView
	require.NoError(t, json.Unmarshal([]byte(e.stdout), &view))
	require.Len(t, view.Servers, 1)
}

func TestStatusWithoutAnAnswerNamesTheCause(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	oarlock(t, "status", c.path).fails(t, exitFailed, "start them with your application")
	c = newTestCluster(t, 1, func(conf *config.Config) {
		conf.TLS = config.TLS{Certificate: "server.crt", Key: "server.key", Authorities: "ca.crt"}
	})
	oarlock(t, "status", c.path).fails(t, exitFailed, "no server was asked", "--tls-certificate")
}

func TestJoinRequiresTheDirectoryOfANewFile(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	path := filepath.Join(t.TempDir(), "missing", "cluster.toml")
	oarlock(t, "join", path, "2", "--from", c.member(1).Address).fails(t, exitUsage, "create its directory first")
}

func TestStatusPrintsTheVerdictOnStandardError(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	prints := func(want string, code int, flags ...string) {
		eventually(t, want, func() error {
			e := oarlock(t, append([]string{"status", c.path}, flags...)...)
			if e.code != code || !strings.Contains(e.stderr, want) || strings.Contains(e.stdout, " of 3 servers ") && code == 0 {
				return fmt.Errorf("exit status %d: %s%s", e.code, e.stdout, e.stderr)
			}
			return nil
		})
	}
	prints("3 of 3 servers up; the cluster survives one failure\n", 0, "--json")
	c.nodes[3].kill()
	prints("2 of 3 servers up; one more failure stops the cluster\n  server 3 is silent: it does not answer the leader\n", 0)
	c.nodes[2].kill()
	prints("1 of 3 servers reachable from here; the cluster is stopped, unless the others have a leader\n", exitFailed)
}

package oarlock_test

import (
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestServersNoteDifferentRevocationsAndAuthoritiesUntilTheFilesAgree(t *testing.T) {
	slowtest.Mark(t)
	c, cluster := newListedCluster(t, 2), raft.ClusterID{7}
	files := testcluster.NewAuthority(t).Issue("server", certs.ServerURI(cluster))
	authority, err := os.ReadFile(files.Authorities)
	require.NoError(t, err)
	first, second, next := files.Authorities, files.Authorities+"2", testcluster.Sign(t, nil).CertPEM
	testcluster.Replace(t, second, authority, next)
	testcluster.Replace(t, first+certs.RevokedSuffix, []byte("laptop\nJohn Smith\n"))
	c.change = func(o *oarlock.Options) {
		o.Cluster, o.TLS, o.ClientAddress = cluster.String(), oarlock.TLS(files), c.Address(o.ID+10)
		if o.ID == 2 {
			o.TLS.Authorities = second
		}
	}
	c.run(1, 2)
	notes := func() string {
		return strings.Join(slices.Concat(c.Nodes[1].Server().Status().Notes, c.Nodes[2].Server().Status().Notes), "\n")
	}
	for _, note := range []string{
		`revocations differ .*\(here (0 .* there 2|2 .* there 0) `, "authorities differ", `\.revoked:2: the line may not revoke`,
	} {
		testcluster.Wait(t, note, func() bool { return regexp.MustCompile(note).MatchString(notes()) })
	}
	require.NotContains(t, notes(), "laptop")
	for _, n := range c.Nodes {
		require.NotRegexp(t, "differ|revoke", strings.Join(n.Server().Status().Troubles, "\n"))
	}

	for _, path := range []string{first, second} {
		testcluster.Replace(t, path, next, authority)
		testcluster.Replace(t, path+certs.RevokedSuffix, []byte("laptop\nCN=John Smith\n"))
	}
	testcluster.Wait(t, "the end of the notes", func() bool { return !regexp.MustCompile("differ|revoke").MatchString(notes()) })
}

func TestRevocationClosesASpareConnection(t *testing.T) {
	slowtest.Mark(t)
	c, cluster, authority := newListedCluster(t, 1), raft.ClusterID{7}, testcluster.NewAuthority(t)
	server, laptop := authority.Issue("server", certs.ServerURI(cluster)), authority.Issue("laptop", "")
	c.change = func(o *oarlock.Options) { o.Cluster, o.TLS = cluster.String(), oarlock.TLS(server) }
	c.run(1)
	c.requireOneHistory()
	dial, err := config.ClientDial(config.TLS(laptop))
	require.NoError(t, err)
	conn, err := dial(c.ctx, c.Address(1))
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(30*time.Second)))
	_, err = conn.Write(wire.AppendClientRequest(nil, &wire.ClientRequest{ID: 1, Method: wire.MethodPing}))
	require.NoError(t, err)
	responses := wire.NewResponseReader(conn, 0)
	require.NoError(t, responses.Fill())
	response, complete, err := responses.Next()
	require.True(t, complete, err)
	require.NoError(t, response.Err)
	_, err = io.WriteString(conn, wire.SpareMark)
	require.NoError(t, err)

	testcluster.Replace(t, server.Authorities+certs.RevokedSuffix, []byte("laptop\n"))
	_, err = io.ReadAll(conn)
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
}

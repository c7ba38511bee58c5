package oarlock_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

type dialFunc = func(context.Context, string) (net.Conn, error)

// ask sends one request to one server, without retries.
func (c *listedCluster) ask(id oarlock.ServerID, dial dialFunc, r wire.ClientRequest) error {
	server := remote.Stream{Dialer: remote.Dialer{Dial: dial}, Address: c.Address(id)}
	defer server.Close()
	r.Group = raft.DefaultGroup
	return server.CallAndDecode(c.ctx, r, new(any))
}

// certified gives each server its own directory with a certificate that is named as by `oarlock certs`.
type certified struct {
	*listedCluster
	authority *testcluster.Pair
	dir       string
	names     map[oarlock.ServerID]string // replaces the usual name of a server's certificate
}

func newCertified(t *testing.T, size int) *certified {
	c := &certified{listedCluster: newListedCluster(t, size), dir: t.TempDir(), names: make(map[oarlock.ServerID]string)}
	c.authority = testcluster.Sign(t, nil, func(cert *x509.Certificate) { cert.Subject.CommonName = certs.AuthorityNamePrefix + "1" })
	c.change = func(o *oarlock.Options) {
		name, renamed := c.names[o.ID]
		if !renamed {
			name = fmt.Sprint(certs.ServerNamePrefix, o.ID)
		}
		o.Cluster, o.TLS = raft.ClusterID{7}.String(), oarlock.TLS(c.issue(fmt.Sprint(o.ID), name))
	}
	return c
}

func (c *certified) issue(file, name string) config.TLS {
	named := func(cert *x509.Certificate) { cert.Subject.CommonName = name }
	changes := []func(*x509.Certificate){named}
	if name != "laptop" {
		changes = append(changes, testcluster.WithURI(c.t, certs.ServerURI(raft.ClusterID{7})))
	}
	pair := testcluster.Sign(c.t, c.authority, changes...)
	base := filepath.Join(c.dir, file)
	testcluster.Replace(c.t, base+".crt", pair.CertPEM)
	testcluster.Replace(c.t, base+".key", pair.KeyPEM)
	testcluster.Replace(c.t, base+".ca", c.authority.CertPEM)
	return config.TLS{Certificate: base + ".crt", Key: base + ".key", Authorities: base + ".ca"}
}

// dialAs uses a server's certificate, unless the name is "laptop".
func (c *certified) dialAs(name string) dialFunc {
	dial, err := config.ClientDial(c.issue("client-"+name, name))
	require.NoError(c.t, err)
	return dial
}

func (c *certified) revokedFile(id oarlock.ServerID) string {
	return filepath.Join(c.dir, fmt.Sprint(id, ".ca", certs.RevokedSuffix))
}

var refusedJoin = regexp.MustCompile(`not joined.*lacks 1 of the cluster's revocations`)

func TestJoiningServerInheritsRevocationsThatOnlyTheCommandLifts(t *testing.T) {
	slowtest.Mark(t)
	c := newCertified(t, 1)
	testcluster.Replace(t, c.revokedFile(1), []byte("laptop\n"))
	c.run(1)
	c.requireOneHistory()
	require.NoError(t, os.Symlink(filepath.Join(c.dir, "missing", "file"), c.revokedFile(2))) // Not even root can write it.
	c.Stop(1)
	c.members = c.Members(2)
	c.run(1, 2)
	testcluster.Retry(t, "the reason from the leader", func() error {
		if problems := strings.Join(c.Nodes[2].Server().Status().Troubles, "\n"); !refusedJoin.MatchString(problems) {
			return errors.New(problems)
		}
		return nil
	})
	status, _ := c.Nodes[2].Server().GroupStatus(raft.DefaultGroup)
	require.False(t, status.Born)

	require.NoError(t, os.Remove(c.revokedFile(2)))
	c.requireOneHistory()
	laptop, request := c.dialAs("laptop"), wire.ClientRequest{Method: wire.MethodStatus}
	require.Error(t, c.ask(2, laptop, request))
	c.Stop(2)
	c.run(2)
	require.Error(t, c.ask(2, laptop, request))

	c.Stop(2)
	require.NoError(t, os.Remove(c.revokedFile(2)))
	c.run(2)
	c.requireOneHistory()
	require.Error(t, c.ask(2, laptop, request))
	c.awaitProblem(2, "a name has vanished")
	require.NoFileExists(t, c.revokedFile(2), "a member does not copy lines again")

	lift, err := wire.EncodeClientValue(wire.RevokeRequest{Names: []string{"laptop"}, Lift: true})
	require.NoError(t, err)
	require.NoError(t, c.ask(1, c.dialAs("server-1"), wire.ClientRequest{Method: wire.MethodRevoke, Body: lift}))
	testcluster.Retry(t, "the lift", func() error { return c.ask(2, laptop, request) })
}

func TestKeyOfServerHasAccessOnlyWhileAMemberUsesIt(t *testing.T) {
	slowtest.Mark(t)
	c := newCertified(t, 2)
	c.run(1, 2)
	c.requireOneHistory()
	second, snapshot := c.dialAs("server-2"), wire.ClientRequest{Method: wire.MethodSnapshot}
	require.NoError(t, c.ask(1, second, snapshot))
	require.NoError(t, c.Nodes[2].Remove(c.ctx, 2))
	c.Stop(2)
	testcluster.Wait(t, "the refusal", func() bool { return c.ask(1, second, snapshot) != nil })
	removal := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: 1}}}}
	for _, r := range []wire.ClientRequest{
		snapshot,
		{Method: wire.MethodQuery},
		{Method: wire.MethodPropose},
		{Method: wire.MethodBackupOpen},
		{Method: wire.MethodChangeMembership, Body: wire.AppendClientChange(nil, removal)},
	} {
		require.ErrorContains(t, c.ask(1, second, r), "server 2, which is in no group", r.Method)
	}

	c.loseDisks(2)
	c.run(2)
	c.requireWaiting(2, removedReason)
	require.NoError(t, c.Nodes[1].Add(c.ctx, c.members[1]))
	c.requireOneHistory()
	require.NoError(t, c.ask(1, second, snapshot))

	require.NoError(t, c.Nodes[1].Remove(c.ctx, 2))
	c.Stop(2)
	c.names[3], c.members = "server-2", append(c.members[:1], c.Members(3)[2])
	c.Stop(1)
	c.run(1, 3)
	c.requireOneHistory()
	require.NoError(t, c.ask(1, second, snapshot), "the machine has kept its certificate under a new id")
}

package certs

import (
	"crypto/x509"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
)

func TestInheritedRevocationsEqualTheMergedFiles(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	forms := []string{"laptop", "CN=Laptop # lost", `"John Smith"`, "serial=00:4F:1A", "1234567890123456", "CN=1234567890123456", "*", "# note", ""}
	someLines := func() string {
		return strings.Join(slices.DeleteFunc(slices.Clone(forms), func(string) bool { return random.IntN(2) == 0 }), "\n")
	}
	for range 20 {
		path, own, theirs := filepath.Join(t.TempDir(), "revoked"), someLines(), someLines()
		require.NoError(t, os.WriteFile(path, []byte(own), 0o600))
		f := sharedFiles{&Files{revoked: newRevocations(path)}}
		require.NoError(t, f.CopyLines(parseRevoked(path, theirs).lines))
		want := parseRevoked(path, own+"\n"+theirs)
		require.Equal(t, want.names, f.revoked.current().names)
		require.Equal(t, want.serials, f.revoked.current().serials)

		stored := f.revoked.content
		require.NoError(t, f.CopyLines(parseRevoked(path, theirs).lines))
		require.Equal(t, stored, f.revoked.content, "nothing is appended twice")
	}
}

func TestListShutsOutOnlyClientsAndOnlyTheFileShutsOutAServer(t *testing.T) {
	ca := testcluster.Sign(t, nil)
	own := newParty(t, ca, "one", Owner{Cluster: testCluster})
	records, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	defer records.Close()
	keeper, err := revocation.Open(records, revocation.BytesMax)
	require.NoError(t, err)
	own.files.Share(keeper)
	r := own.files.revoked
	named := func(name string) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.Subject.CommonName = name }
	}
	server := []*x509.Certificate{testcluster.Sign(t, ca, named("two"), testcluster.WithURI(t, ServerURI(testCluster))).Cert}
	client := []*x509.Certificate{testcluster.Sign(t, ca, named("laptop")).Cert}
	setFile := func(content string) (problem error) {
		own.write(r.path, []byte(content))
		require.NoError(t, r.reload())
		r.changedAt = r.changedAt.Add(-settleTime)
		return r.compareWithList()
	}

	require.NoError(t, setFile("two\nlaptop\nThe one"))
	require.Equal(t, []string{"laptop", "two"}, keeper.View().List.Revoked(), "this server has not met the other yet")
	require.Error(t, r.check(server))
	require.NoError(t, setFile("laptop"))
	require.NoError(t, r.check(server))
	problem := setFile("")
	require.ErrorContains(t, problem, "oarlock revoke --lift NAME")
	require.NotContains(t, problem.Error(), "laptop", "readers see the problem")
	require.Error(t, r.check(client))

	require.NoError(t, setFile("laptop"))
	keeper.Lift([]string{"laptop"})
	require.NoError(t, r.check(client))
	require.Regexp(t, "was lifted", own.files.Notes())
	require.NoError(t, keeper.Revoke(time.Now(), []string{"laptop"}))
	require.Error(t, r.check(client))

	for name, reason := range map[string]string{"TWO": "matches a server's", "one.example": "matches a server's", "*": "revokes nothing", "#": "empty"} {
		_, err := own.files.Revocations().Resolve(wire.RevokeRequest{Names: []string{name}}, nil)
		require.ErrorContains(t, err, reason)
	}
}

package authority

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/raft"
)

const day = 24 * time.Hour

func newAuthority(t *testing.T) *Authority {
	a, _, err := Open(t.TempDir(), true)
	require.NoError(t, err)
	return a
}

func signServer(t *testing.T, a *Authority, cluster byte, terms Terms, hosts ...string) (_ *x509.Certificate, warnings string) {
	r, err := Server(raft.ClusterID{cluster}, 1, hosts)
	require.NoError(t, err)
	_, all, err := a.Sign(r, terms)
	require.NoError(t, err)
	pair, err := a.read(r.Name)
	require.NoError(t, err)
	return pair.Leaf, strings.Join(all, "\n")
}

func TestRenewalKeepsNamesAndLifetimeOnRequestAndOtherwiseNamesWhatItDrops(t *testing.T) {
	a := newAuthority(t)
	signServer(t, a, 1, Terms{Valid: 30 * day}, "one", "balancer", "10.0.0.9")
	for range 2 {
		c, warnings := signServer(t, a, 2, Terms{Keep: true}, "one")
		require.Empty(t, warnings)
		require.Equal(t, []string{"server-1", "one", "balancer", "10.0.0.9", "the cluster " + raft.ClusterID{2}.String()}, namesOf(c))
		require.Equal(t, 30*day, lifetimeOf(c))
	}
	c, warnings := signServer(t, a, 2, Terms{Keep: true, Valid: 90 * day}, "one")
	require.Empty(t, warnings)
	require.Equal(t, 90*day, lifetimeOf(c))

	c, warnings = signServer(t, a, 3, Terms{}, "one")
	require.Regexp(t, "no longer valid for balancer, 10.0.0.9;.*\n.*lasts 365d instead of 90d", warnings)
	require.Equal(t, []string{"one"}, c.DNSNames)
	_, warnings = signServer(t, a, 3, Terms{}, "one")
	require.Empty(t, warnings)
}

func TestRenewalKeepsNoNameOfAnotherAuthority(t *testing.T) {
	a, other := newAuthority(t), newAuthority(t)
	signServer(t, other, 1, Terms{}, "stray")
	require.NoError(t, os.Rename(other.Path("server-1.crt"), a.Path("server-1.crt")))
	c, warnings := signServer(t, a, 1, Terms{Keep: true}, "one")
	require.Equal(t, []string{"one"}, c.DNSNames)
	require.Contains(t, warnings, "no longer valid for stray")
}

func TestEachReplacedSerialIsRecordedOrReported(t *testing.T) {
	a := newAuthority(t)
	line := func(verb string, c *x509.Certificate) string {
		return fmt.Sprintf(`serial=%X # %s server-1\.crt .*`, c.SerialNumber.Bytes(), verb)
	}
	first, _ := signServer(t, a, 1, Terms{}, "one")
	require.NoError(t, os.Remove(a.Path(serialsFile))) // Earlier releases kept no record.
	require.NoError(t, os.Remove(a.Path("server-1.key")))
	second, _ := signServer(t, a, 1, Terms{}, "one")
	third, _ := signServer(t, a, 1, Terms{}, "one")
	record, err := os.ReadFile(a.Path(serialsFile))
	require.NoError(t, err)
	want := []string{line("replaced", first), line("issued", second), line("replaced", second), line("issued", third)}
	require.Regexp(t, "^"+strings.Join(want, "\n")+"\n$", string(record))

	require.NoError(t, os.Rename(a.Path(serialsFile), a.Path("ca.crt"+certs.RevokedSuffix)))
	files, err := certs.Open(certs.Paths{Certificate: a.Path("server-1.crt"), Key: a.Path("server-1.key"), Authorities: a.Path("ca.crt")},
		certs.Owner{}, func(_ string, err error) error { return err })
	require.NoError(t, err)
	require.Empty(t, files.Notes())
	revoked, _ := files.Digests()
	require.Regexp(t, "^3 ", revoked, "each line can be copied to the list of revoked names")

	require.NoError(t, os.WriteFile(a.Path("server-1.crt"), nil, 0o600))
	_, warnings := signServer(t, a, 1, Terms{}, "one")
	require.Contains(t, warnings, "server-1.crt are lost")
}

func TestNoCertificateIsWrittenWithoutARecordOfItsSerial(t *testing.T) {
	a := newAuthority(t)
	old, _ := signServer(t, a, 1, Terms{}, "one")
	require.NoError(t, os.Remove(a.Path(serialsFile)))
	require.NoError(t, os.Mkdir(a.Path(serialsFile), 0o700))
	before, err := filepath.Glob(a.Path("*"))
	require.NoError(t, err)
	for _, id := range []raft.ServerID{1, 2} {
		r, err := Server(raft.ClusterID{1}, id, []string{"one"})
		require.NoError(t, err)
		_, _, err = a.Sign(r, Terms{})
		require.ErrorContains(t, err, "cannot be recorded")
	}
	after, err := filepath.Glob(a.Path("*"))
	require.NoError(t, err)
	require.Equal(t, before, after)
	pair, err := a.read("server-1")
	require.NoError(t, err)
	require.Equal(t, old.SerialNumber, pair.Leaf.SerialNumber)
}

func TestRevocationDoesNotGarbleAListInUTF16(t *testing.T) {
	a, list := newAuthority(t), []byte("\xff\xfea\x00\n\x00")
	require.NoError(t, os.WriteFile(a.Path(RevokedFile), list, 0o600))
	require.ErrorContains(t, a.Revoke(Issued{File: "client-a.crt", Serials: []string{"serial=4F"}}), "save it as UTF-8")
	after, err := os.ReadFile(a.Path(RevokedFile))
	require.NoError(t, err)
	require.Equal(t, list, after)
}

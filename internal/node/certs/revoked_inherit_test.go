package certs

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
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
		f := &Files{revoked: newRevocations(path)}
		require.NoError(t, f.InheritRevocations(parseRevoked(path, theirs).lines))
		want := parseRevoked(path, own+"\n"+theirs)
		require.Equal(t, want.names, f.revoked.current().names)
		require.Equal(t, want.serials, f.revoked.current().serials)

		stored := f.revoked.content
		require.NoError(t, f.InheritRevocations(parseRevoked(path, theirs).lines))
		require.Equal(t, stored, f.revoked.content, "nothing is appended twice")
	}
}

package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/secret"
)

// startRefusal returns why a file is invalid, or why its first server would not start.
func startRefusal(t *testing.T, path, text string) error {
	t.Helper()
	c, err := Parse(path, []byte(text))
	if err != nil {
		return err
	}
	return c.spec(c.Members[0]).Refusal
}

func TestStartRefusesWhatNoSecretProtects(t *testing.T) {
	line := secret.New()
	servers, err := secret.Parse(line, "")
	require.NoError(t, err)
	token, err := servers.Token("app", secret.Limited)
	require.NoError(t, err)
	public := strings.Replace(threeMemberFile, "127.0.0.1:7102", "10.1.2.3:7102", 1)
	with := func(key string) string { return strings.Replace(public, "[timing]", key+"\n[timing]", 1) }
	const rights, certificates = "[rights]\nwrite = ['app']", "[tls]\ncertificate = 'c'\nkey = 'k'\nauthorities = 'a'"
	for _, c := range []struct{ file, variable, want string }{
		{public, "", `c.toml:18: member.2.address: other machines can reach "10.1.2.3:7102", but there is no TLS`},
		{strings.Replace(threeMemberFile, "127.0.0.1:8103", ":8103", 1), "", `c.toml:25: member.3.client_address: other machines can reach ":8103"`},
		{public, line, ""},
		{public, token, `$OARLOCK_SECRET is the token of "app"`},
		{with("insecure = true"), "password", "cannot be a password"},
		{with(rights), line, ""},
		{with("insecure = true\n" + rights), line, "rights.write: restricts nobody"},
		{with("secret_file = 'missing'"), line, "cannot read the file of cluster.secret_file"},
		{with(fmt.Sprintf("secret_file = %q", line)), "", "must be the path of a file"},
		{with(certificates), token, ""},
		{with("secret_file = 's'\n" + certificates), "", "cannot be combined with a secret"},
	} {
		t.Setenv(secret.Variable, c.variable)
		err := startRefusal(t, "c.toml", c.file)
		if c.want == "" {
			require.NoError(t, err)
			continue
		}
		require.ErrorContains(t, err, c.want)
		require.ErrorAs(t, err, new(*Error))
		require.NotContains(t, err.Error(), line)
	}
}

func TestServerPrefersItsFileAndAClientTheEnvironment(t *testing.T) {
	inFile, inVariable, inOption := secret.New(), secret.New(), secret.New()
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "secret"), []byte(inFile+"\n"), 0o600))
	c, err := Parse(filepath.Join(dir, "c.toml"), []byte(strings.Replace(threeMemberFile, "[timing]", "secret_file = 'secret'\n[timing]", 1)))
	require.NoError(t, err)
	requireUses := func(source func() (*secret.Secret, error), line string) {
		t.Helper()
		got, err := source()
		require.NoError(t, err)
		want, err := secret.Parse(line, "")
		require.NoError(t, err)
		require.Equal(t, want.IDs(), got.IDs())
	}
	requireUses(c.clientSecret, inFile)
	t.Setenv(secret.Variable, inVariable)
	requireUses(c.serverSecret, inFile)
	requireUses(c.clientSecret, inVariable)
	require.NoError(t, c.UseSecret(client.Secret(inOption)))
	requireUses(c.serverSecret, inOption)
	requireUses(c.clientSecret, inOption)
}

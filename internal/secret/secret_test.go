package secret

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

func parse(t *testing.T, text string) *Secret {
	t.Helper()
	s, err := Parse(text, "the text")
	require.NoError(t, err)
	return s
}

func tokenOf(t *testing.T, s *Secret, name string) string {
	t.Helper()
	token, err := s.Token(name, Admin)
	require.NoError(t, err)
	return token
}

// Another implementation of design/clients.md#the-secret has computed these lines. Every release must accept them.
func TestFormatsAndDerivedKeysNeverChange(t *testing.T) {
	s := parse(t, "oarlock-secret-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh-CGY9l")
	require.Equal(t, []string{"bbbce447625a9dc0"}, s.IDs())
	const token = "oarlock-token-shop-1-lcMB-lNTc0Fi428sUpTswekNhTxluRdEliLbYR7OdzjC856BN6CBIFnUtMiepjwXVRUdYa-kA5OTga5gtfbC4p_O1Tk"
	require.Equal(t, token, tokenOf(t, s, "shop-1"))
	require.Equal(t, s.IDs(), parse(t, token).IDs())
	limited, err := s.Token("shop-1", Limited)
	require.NoError(t, err)
	require.Equal(t, "oarlock-token-shop-1-YAYTPYkZl_O2l-47K-e-bKpPFq9no7gBmExJaG_C9mzC856BN6CBIFnUtMiepjwXVRUdYa-kA5OTga5gtfbC4rwbEvI", limited)
}

func TestTextAsPeopleSaveItGivesItsValuesOrNamesTheMistake(t *testing.T) {
	fresh, old := New(), New()
	want := parse(t, fresh+","+old).IDs()
	for _, text := range []string{
		fresh + old + "\n", "# made in May, by hand\r\n" + fresh + " # new\r\n" + old, fresh + ",\n" + old, fresh + "\n# " + New() + "\n" + old,
	} {
		require.Equal(t, want, parse(t, text).IDs())
	}
	for _, name := range []string{"ci-oarlock-token", "oarlock-secret"} {
		require.Equal(t, []string{name}, NamesOfTokens(tokenOf(t, parse(t, fresh), name)))
	}
	for text, reason := range map[string]string{
		fresh + ",": "one side of a comma", " ," + old + "\n": "one side of a comma", `"` + fresh + `",""`: "one side of a comma",
		fresh + " # new" + old: "put a line break", fresh + "\nold:\n" + old: "line 2 of the text", "# none yet\n": "is empty",
	} {
		_, err := Parse(text, "the text")
		require.ErrorContains(t, err, reason)
	}
}

func TestChangedFileIsNoticedButADeletedOneIsNot(t *testing.T) {
	path, line := filepath.Join(t.TempDir(), "secret"), New()
	require.NoError(t, os.WriteFile(path, []byte(line), 0o600))
	s, err := FromFile(path, "the test")
	require.NoError(t, err)
	for content, note := range map[string]string{"# same\n" + line: "^$", New() + "\n" + line: "still uses the old secret", line[:20]: "could not start"} {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		require.Regexp(t, note, s.DescribeChange())
	}
	require.NoError(t, os.Remove(path))
	require.Empty(t, s.DescribeChange())
	require.Empty(t, parse(t, line).DescribeChange())
}

func TestEveryCutOrChangedLineIsRefusedWithoutQuotingIt(t *testing.T) {
	line := New()
	token := tokenOf(t, parse(t, line), "a-b")
	wrong := []string{" ", ",", "hunter2", strings.Repeat("long password ", 9), line + "," + token, line + "," + New() + "," + New()}
	for _, text := range []string{line, token} {
		for i := range len(text) {
			other := map[bool]string{true: "B", false: "A"}[text[i] == 'A']
			wrong = append(wrong, text[:i], text[i+1:], text[:i]+other+text[i+1:], text[:i+1]+other+text[i+1:])
		}
	}
	for _, text := range wrong {
		_, err := Parse(text, "the text")
		require.ErrorContains(t, err, "the text ", text)
		require.NotContains(t, err.Error(), "oarlock-")
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestTokenNeedsTheSecretAndAPlainName(t *testing.T) {
	s := parse(t, New())
	for _, name := range []string{"", "*", "a,b", "a b", "#a", "-a", "a\n", "é", serversName, strings.Repeat("a", 65), New()} {
		_, err := s.Token(name, Limited)
		require.ErrorContains(t, err, "a client's name", name)
	}
	_, err := parse(t, tokenOf(t, s, "app")).Token("admin", Admin)
	require.ErrorIs(t, err, ErrToken)
}

func TestEnvironmentSuppliesTheTextOrAFileOfAnyEditor(t *testing.T) {
	fresh, old := New(), New()
	want := parse(t, fresh+","+old).IDs()
	path := filepath.Join(t.TempDir(), "oarlock-secret-of-the-shop")
	load := func(text, file string) (*Secret, error) {
		t.Setenv(Variable, text)
		t.Setenv(FileVariable, file)
		return FromEnvironment()
	}
	utf16 := "\xff\xfe" + strings.Join(strings.Split(fresh+","+old+"\r\n", ""), "\x00") + "\x00"
	for _, content := range []string{fresh + "\n" + old + "\n", "\ufeff" + fresh + ", " + old + "\r\n", `"` + fresh + "," + old + `"`, utf16} {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		s, err := load("", path)
		require.NoError(t, err)
		require.Equal(t, want, s.IDs())
	}
	s, err := load("", "")
	require.NoError(t, err)
	require.Nil(t, s)
	_, err = load(fresh, path)
	require.ErrorContains(t, err, "both set")
	_, err = load("", path+".missing")
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = load("", fresh)
	require.ErrorContains(t, err, "must be the path of a file")
	require.NotContains(t, err.Error(), fresh)
}

func TestPrintingAndLoggingShowNoSecret(t *testing.T) {
	line := New()
	options := struct {
		Text   Text
		Parsed *Secret
	}{Text(line), parse(t, line)}
	var out bytes.Buffer
	fmt.Fprintf(&out, "%v %+v %#v %s %q", options, options, options, options.Text, options.Text)
	slog.New(slog.NewJSONHandler(&out, nil)).Info("", "text", options.Text, "parsed", options.Parsed)
	require.NotContains(t, out.String(), line)
	require.NotContains(t, out.String(), strings.Trim(fmt.Sprint(options.Parsed.values[0].root), "[]"))
}

func TestHolderOfATokenGetsNoOtherName(t *testing.T) {
	servers := parse(t, New())
	accept, err := servers.Accept("oarlock://1/server")
	require.NoError(t, err)
	token := parse(t, tokenOf(t, servers, "app"))
	own, serversKey := token.values[0], token.values[0].servers
	sign := func(name string, public any, names ...string) []byte {
		template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: names}
		der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{}, public, own.key)
		require.NoError(t, err)
		return der
	}
	present := func(chain ...[]byte) error {
		call := token.callSettings("")
		call.GetClientCertificate, call.Certificates = nil, []tls.Certificate{{Certificate: chain, PrivateKey: own.key}}
		accepted, _ := testcluster.Handshake(t, accept, call)
		return accepted
	}
	require.NoError(t, present(sign("app", own.key.Public())))
	for what, chain := range map[string][][]byte{
		"another client's name":   {sign("admin", own.key.Public())},
		"the servers' name":       {sign(serversName, own.key.Public())},
		"the servers' public key": {sign(serversName, serversKey)},
		"a second name":           {sign("app", own.key.Public(), "admin")},
		"a second certificate":    {sign("app", own.key.Public()), sign("admin", own.key.Public())},
		"no certificate":          nil,
	} {
		require.Error(t, present(chain...), what)
	}

	listener := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{sign(serversName, own.key.Public())}, PrivateKey: own.key}}}
	_, called := testcluster.Handshake(t, listener, servers.callSettings(""))
	require.ErrorIs(t, called, ErrOther, "a listener with the key of a token")
}

package certs

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/system/dialer"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// side is one end of a connection.
type side struct {
	Secrets  []int  // indexes of the secrets that it has, or has tokens of
	Name     string // the name of its tokens; empty for the secrets themselves
	Kind     secret.Kind
	Insecure bool
}

func (p side) parse(t *testing.T, lines []string) *secret.Secret {
	if len(p.Secrets) == 0 {
		return nil
	}
	var own []string
	for _, i := range p.Secrets {
		own = append(own, lines[i])
	}
	s, err := secret.Parse(strings.Join(own, ","), "the test")
	require.NoError(t, err)
	if p.Name != "" {
		token, err := s.Token(p.Name, p.Kind)
		require.NoError(t, err)
		s, err = secret.Parse(token, "the test")
		require.NoError(t, err)
	}
	return s
}

// admission is what a server concludes about a caller.
type admission struct {
	Admitted, Encrypted, AsServer bool
	Right                         server.Right // only for an encrypted connection
}

func expectedAdmission(listening, calling side, revoked string) admission {
	plain := admission{Admitted: true, AsServer: true}
	serverHas, callerHas := len(listening.Secrets) > 0, len(calling.Secrets) > 0
	shared := slices.ContainsFunc(calling.Secrets, func(i int) bool { return slices.Contains(listening.Secrets, i) })
	switch {
	case !serverHas && (!callerHas || calling.Insecure), !callerHas && listening.Insecure:
		return plain
	case !shared, calling.Name == revoked:
		return admission{}
	}
	rights := map[string]server.Right{"": server.RightAdmin, "app": server.RightWrite, "board": server.RightRead, "server": server.RightNone}
	return admission{Admitted: true, Encrypted: true, AsServer: calling.Name == "", Right: rights[calling.Name]}
}

// admitCallers answers a caller's greeting with the server's conclusion. Like oarlock, it refuses other input in plain text.
func admitCallers(listener net.Listener, f *Files, a *Authorizer) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		first := make([]byte, 1)
		if _, err := conn.Read(first); err == nil && first[0] == '?' {
			got := admission{Admitted: true, Encrypted: FindTLS(conn) != nil, AsServer: f == nil || f.RequireServer(conn) == nil}
			if got.Encrypted {
				got.Right = a.Authorize(conn).Right
			}
			fmt.Fprintf(conn, "%+v", got)
		} else if err == nil {
			fmt.Fprint(conn, "malformed")
			_, _ = io.Copy(io.Discard, conn)
		}
		_ = conn.Close()
	}
}

func TestServerAdmitsExactlyTheCallersThatShareASecret(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	lines, names := []string{secret.New(), secret.New(), secret.New()}, []string{"", "app", "board", "server"}
	randomSide := func() side {
		return side{Secrets: random.Perm(len(lines))[:(random.IntN(5)+1)/2], Insecure: random.IntN(3) == 0}
	}
	path, tcp := filepath.Join(t.TempDir(), "revoked"), new(dialer.Dialer)
	for range 12 {
		listening, revoked := randomSide(), names[1+random.IntN(3)]
		require.NoError(t, os.WriteFile(path, []byte(revoked), 0o600))
		authorizer := &Authorizer{Cluster: raft.ClusterID{1}, Secret: listening.parse(t, lines), Write: []string{"app"}, Read: []string{"board"}}
		var f *Files
		if authorizer.Secret != nil {
			var err error
			f, err = OfSecret(authorizer.Secret, authorizer.Cluster, path, listening.Insecure)
			require.NoError(t, err)
		}
		listener := f.Listen(testcluster.Listen(t), f.ForClients())
		go admitCallers(listener, f, authorizer)
		for range 10 {
			calling := randomSide()
			calling.Name, calling.Kind = names[random.IntN(len(names))], []secret.Kind{secret.Limited, secret.Admin}[random.IntN(2)]
			answer := greet(t, calling.parse(t, lines).Over(tcp.Dial, calling.Insecure), listener.Addr().String())
			want := expectedAdmission(listening, calling, revoked)
			require.Equal(t, fmt.Sprintf("%+v", want), answer, "server %+v, caller %+v, revoked %q", listening, calling, revoked)
		}
		if f != nil {
			presented, _ := PresentsServerCertificate(t.Context(), tcp.Dial, listener.Addr().String(), authorizer.Cluster)
			require.True(t, presented, "a recovery must see that the server runs")
		}
		require.NoError(t, listener.Close())
	}
}

// greet returns the answer of admitCallers, or the text of a refusal.
func greet(t *testing.T, dial Dial, address string) string {
	refused := fmt.Sprintf("%+v", admission{})
	conn, err := dial(testcluster.Context(t), address)
	if err != nil {
		return refused
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "? a greeting"); err != nil {
		return refused
	}
	answer, _ := io.ReadAll(conn) // The server closes the connection with unread input, which may reset it.
	if !strings.HasPrefix(string(answer), "{") {
		return refused
	}
	return string(answer)
}

func TestEachRevokedLineNamesATokenOrIsReported(t *testing.T) {
	root := secret.New()
	servers := side{Secrets: []int{0}}.parse(t, []string{root})
	token, err := servers.Token("My-App", secret.Limited)
	require.NoError(t, err)
	rotating, err := side{Secrets: []int{0, 1}}.parse(t, []string{root, secret.New()}).Token("My-App", secret.Limited)
	require.NoError(t, err)
	open := func(line string) *Files {
		path := filepath.Join(t.TempDir(), "revoked")
		require.NoError(t, os.WriteFile(path, []byte("other # left\r\n"+line+"\n\n"), 0o600))
		f, err := OfSecret(servers, raft.ClusterID{1}, path, false)
		require.NoError(t, err)
		return f
	}
	for _, line := range []string{"My-App", ` "my-app" `, token, token + " # leaked", rotating} {
		f := open(line)
		require.NoError(t, f.revoked.current().badLine)
		require.True(t, f.revoked.current().has("My-App"))
		require.Equal(t, []string{"other", "my-app"}, slices.Compact(f.revoked.current().lines))
	}
	invalid := []string{root, strings.ToLower(token), secret.Variable + "=" + token, "My-App other", "a,b", "*", "serial=01", "oarlock server"}
	for end := len("oarlock-token-"); end < len(token); end++ {
		invalid = append(invalid, token[:end])
	}
	for _, line := range invalid {
		f := open(line)
		require.ErrorContains(t, f.revoked.current().badLine, "revoked:2: the line revokes nothing", line)
		require.NotContains(t, f.revoked.current().badLine.Error(), line)
		require.Equal(t, []string{"other"}, f.revoked.current().lines)
	}
}

package oarlock_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/dialer"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/sharedport"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func newSecretAndToken(t *testing.T) (line, token oarlock.Secret) {
	text := secret.New()
	servers, err := secret.Parse(text, "the test")
	require.NoError(t, err)
	ofApp, err := servers.Token("app", secret.Limited)
	require.NoError(t, err)
	return oarlock.Secret(text), oarlock.Secret(ofApp)
}

// answersPlainText reports whether a server responds to a caller without TLS.
func answersPlainText(t *testing.T, address string) bool {
	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write(wire.AppendClientRequest(nil, &wire.ClientRequest{ID: 1, Method: wire.MethodPing}))
	require.NoError(t, err)
	return wire.NewResponseReader(conn, 0).Fill() == nil
}

func TestSavedInsecureCountsNeitherBesideTheSecretNorAfterIt(t *testing.T) {
	slowtest.Mark(t)
	c := testcluster.New[*oarlock.Node](t)
	line, _ := newSecretAndToken(t)
	options := func(line oarlock.Secret, insecure bool) oarlock.Options {
		return oarlock.Options{
			Cluster: "shop", ID: 1, Dir: c.Dir(1), Address: c.Address(1), Machine: kv.New(), Secret: line, Insecure: insecure,
			Logger: slog.New(slog.DiscardHandler),
		}
	}
	// The listener claims a public address, but is only in memory.
	startInPublic := func() (*oarlock.Node, error) {
		o := options("", false)
		inbox := sharedport.NewInbox(&net.TCPAddr{IP: net.IPv4zero, Port: 1})
		t.Cleanup(func() { require.NoError(t, inbox.Close()) })
		o.Listener = inbox
		return oarlock.Start(o)
	}
	c.Add(1)(oarlock.Create(options("", true)))
	c.Stop(1)
	c.Add(1)(startInPublic())
	c.Stop(1)

	n := c.Add(1)(oarlock.Start(options(line, true)))
	require.True(t, answersPlainText(t, c.Address(1)))
	testcluster.Wait(t, "the problem", func() bool { return strings.Contains(fmt.Sprint(n.Server().Status().Troubles), "cluster.insecure") })
	c.Stop(1)

	c.Add(1)(oarlock.Start(options(line, false)))
	require.False(t, answersPlainText(t, c.Address(1)))
	c.Stop(1)
	_, err := startInPublic()
	require.ErrorContains(t, err, "there is no TLS")
}

func TestSecretProtectsASharedPortAndLeavesItsTLSToTheApplication(t *testing.T) {
	slowtest.Mark(t)
	c, ctx := testcluster.New[*oarlock.Node](t), testcluster.Context(t)
	line, token := newSecretAndToken(t)
	port := testcluster.Listen(t)
	defer port.Close()
	forNode, forApplication := sharedport.Split(port)
	address, log := port.Addr().String(), make(logLines, 1000)
	c.Add(1)(oarlock.Run(ctx, oarlock.Options{
		Cluster: "shop", ID: 1, Dir: c.Dir(1), Address: address, Machine: kv.New(), Secret: line, Listener: forNode,
		Logger: slog.New(slog.NewTextHandler(log, nil)),
	}))
	app, err := client.New(client.Options{Servers: []string{address}, Secret: token})
	require.NoError(t, err)
	defer app.Close()
	_, err = app.Propose(ctx, kv.Put([]byte("k"), []byte("v")))
	require.NoError(t, err)
	require.False(t, answersPlainText(t, address))

	pair := testcluster.Sign(t, nil)
	go func() {
		if conn, err := tls.NewListener(forApplication, pair.Config(pair)).Accept(); err == nil {
			_, _ = io.Copy(conn, conn)
		}
	}()
	browser := pair.Config(pair)
	browser.InsecureSkipVerify = true
	conn, err := tls.Dial("tcp", address, browser)
	require.NoError(t, err)
	require.Equal(t, pair.Cert.Raw, conn.ConnectionState().PeerCertificates[0].Raw)
	require.NoError(t, conn.Close())

	parsed, err := secret.FromOption(token)
	require.NoError(t, err)
	// A server logs at most one refusal a second, so the caller tries again.
	testcluster.Wait(t, "the refusal in the log", func() bool {
		posing, err := parsed.Over(new(dialer.Dialer).Dial, false)(ctx, address)
		require.NoError(t, err)
		defer posing.Close()
		_, err = io.WriteString(posing, wire.PeerMagic)
		require.NoError(t, err)
		_, err = posing.Read(make([]byte, 1))
		require.Error(t, err)
		return len(log) > 0 && strings.Contains(<-log, `the token of \"app\" has connected as a server`)
	})
}

// logLines passes on the lines of a logger, and drops those that find no room.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	select {
	case l <- string(line):
	default:
	}
	return len(line), nil
}

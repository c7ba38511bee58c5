package secret

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

// route is a server behind a router that passes only one kind of TLS name, or all.
type route struct {
	server     *Secret
	passes     string // a suffix of the name
	isReleased bool   // the server ignores the offered protocols, as 0.11.0 does
	names      []string
}

func (r *route) dial(t *testing.T) Dial {
	settings, err := r.server.Accept("oarlock://c/server")
	require.NoError(t, err)
	choose := settings.GetCertificate
	settings.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		r.names = append(r.names, hello.ServerName)
		if !strings.HasSuffix(hello.ServerName, r.passes) || hello.SupportedProtos[0] != wire.ALPN {
			return nil, errors.New("no route")
		}
		if r.isReleased {
			hello.SupportedProtos = nil
		}
		return choose(hello)
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", settings)
	require.NoError(t, err)
	served := make(chan struct{})
	t.Cleanup(func() {
		require.NoError(t, listener.Close())
		<-served
	})
	go func() {
		defer close(served)
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_, _ = conn.Write([]byte{1}) // The caller reports a failed handshake.
			_ = conn.Close()
		}
	}()
	return func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
	}
}

func TestCallerNamesTheHostAndStillReachesServersAndRoutersOfTheLastRelease(t *testing.T) {
	fresh, old := New(), New()
	rotating, token := parse(t, fresh+","+old), parse(t, tokenOf(t, parse(t, old), "app"))
	const host = "shop.example"
	ofIDs := token.IDs()[0] + ".oarlock"
	for _, c := range []struct {
		route   *route
		address string
		want    []string
	}{
		{&route{server: rotating, passes: host}, host + ":443", []string{host}},
		{&route{server: parse(t, old), passes: host, isReleased: true}, host + ":443", []string{host}},
		{&route{server: rotating, isReleased: true}, host + ":443", []string{host, ofIDs}},
		{&route{server: rotating, passes: ".oarlock"}, host + ":443", []string{host, ofIDs}},
		{&route{server: rotating, isReleased: true}, "[::1]:443", []string{ofIDs}},
	} {
		t.Run("", func(t *testing.T) {
			t.Cleanup(func() { require.Equal(t, c.want, c.route.names) })
			conn, err := token.Over(c.route.dial(t), false)(t.Context(), c.address)
			require.NoError(t, err)
			defer conn.Close()
			_, err = conn.Read(make([]byte, 1))
			require.NoError(t, err)
		})
	}
	_, err := token.Over((&route{server: parse(t, fresh), passes: host}).dial(t), false)(t.Context(), host+":443")
	require.ErrorIs(t, err, ErrOther)
}

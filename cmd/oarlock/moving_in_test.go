package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	library "github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/sharedport"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// serveHTTPS serves HTTP/2 with TLS, as gRPC does, on a new port. It returns the port's other half.
func serveHTTPS(t *testing.T, files config.TLS) net.Listener {
	port := testcluster.Listen(t)
	forNode, forHTTP := sharedport.Split(port)
	web := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) })}
	go web.ServeTLS(forHTTP, files.Certificate, files.Key)
	t.Cleanup(func() { require.NoError(t, errors.Join(web.Close(), port.Close())) })
	return forNode
}

func TestCommandManagesAClusterThatSharesItsTLSPorts(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	s, dir := newSigner(t), t.TempDir()
	conf, err := config.Generate(2, dir, 1)
	require.NoError(t, err)
	conf.TLS, conf.Rights.Read = s.sign("server", config.ServerURI(conf.Cluster)), []string{"app://reader"}
	listeners := []net.Listener{serveHTTPS(t, conf.TLS), serveHTTPS(t, conf.TLS)}
	for i, l := range listeners {
		conf.Members[i].Address, conf.Members[i].ClientAddress, conf.Members[i].Founder = l.Addr().String(), l.Addr().String(), i == 0
	}
	path, file := filepath.Join(dir, "cluster.toml"), filepath.Join(dir, "old.backup")
	require.NoError(t, errors.Join(conf.Set("member.1.name", "first"), conf.Set("member.1.tags.api", "one:443"), conf.Write(path)))

	filled := kv.New()
	filled.Apply(library.Entry{Index: 1, Command: kv.Put([]byte("old"), []byte("data"))})
	_, err = library.BackupMachine(ctx, file, filled, library.MachineBackupOptions{})
	require.NoError(t, err)
	oarlock(t, "init", path, "--from-backup", file).succeeds(t)

	o, err := library.Load(path, 1)
	require.NoError(t, err)
	o.Machine, o.Listener, o.Logger = kv.New(), listeners[0], slog.New(slog.DiscardHandler)
	one, err := library.Start(o)
	require.NoError(t, err)
	defer one.Close()
	two, err := library.Join(ctx, library.Options{
		Cluster: conf.Cluster.String(), ID: 2, Dir: conf.Members[1].Data, Address: conf.Members[1].Address, TLS: library.TLS(conf.TLS),
		Machine: kv.New(), Listener: listeners[1], Logger: o.Logger, Name: "second", Settings: map[string]string{"rights.read": "app://reader"},
	}, o.Address)
	require.NoError(t, err)
	defer two.Close()
	require.Eventually(t, func() bool { return len(one.Status().Profiles) == 2 }, time.Minute, 10*time.Millisecond)

	reader := s.sign("reader", "app://reader")
	run := func(args ...string) commandResult { return oarlock(t, append(clientFlags(reader), args...)...) }
	require.Contains(t, run("kv", "get", "-c", path, "old").succeeds(t), "data")
	denied := run("kv", "put", "-c", path, "new", "data")
	require.NotZero(t, denied.code)
	require.Contains(t, denied.stderr, "needs the right to write")
	require.Regexp(t, `(?m)^1 +first +api=one:443\n2 +second +-$`, run("status", path).stdout)

	settings, err := config.ClientTLS(reader)
	require.NoError(t, err)
	transport := &http.Transport{TLSClientConfig: settings.Clone(), ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	response, err := (&http.Client{Transport: transport}).Get("https://" + o.Address)
	require.NoError(t, err)
	body, err := io.ReadAll(response.Body)
	require.NoError(t, errors.Join(err, response.Body.Close()))
	require.Equal(t, "HTTP/2.0", string(body))

	// The port accepts a client's certificate, but not for the protocol between servers.
	for files, admitted := range map[config.TLS]bool{reader: false, conf.TLS: true} {
		settings, err := config.ClientTLS(files)
		require.NoError(t, err)
		settings.NextProtos = []string{sharedport.ALPN}
		conn, err := tls.Dial("tcp", o.Address, settings)
		require.NoError(t, err)
		from := wire.PeerIdentity{
			Cluster: conf.Cluster, Server: 9, Store: raft.StoreID{9}, FrameBytesMax: 8 << 20, BlockBytesMax: 4 << 20, Release: wire.Release,
		}
		_, err = conn.Write(wire.AppendHello(nil, wire.Hello{VersionMin: 1, VersionMax: wire.PeerVersionMax, Lane: wire.LaneControl, From: from, To: 1}))
		require.NoError(t, err)
		_, err = conn.Read(make([]byte, 1))
		require.Equal(t, admitted, err == nil, "%v", err)
		conn.Close()
	}

	require.NoError(t, two.Close())
	var view statusView
	require.NoError(t, json.Unmarshal([]byte(run("status", path, "--json").stdout), &view))
	require.NotEmpty(t, view.Servers[1].Error)
	require.Equal(t, "second", view.Servers[1].Name, "a server that is down keeps its name")
}

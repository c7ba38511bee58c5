package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/persistentlog"
)

// clientTLS are the files that a command which is a client shows and trusts.
var clientTLS config.TLS

func addTLSFlags(c *cobra.Command) {
	f := c.PersistentFlags()
	f.StringVar(&clientTLS.Certificate, "tls-certificate", "", "client certificate, for a cluster with TLS (PEM file)")
	f.StringVar(&clientTLS.Key, "tls-key", "", "private key of --tls-certificate (PEM file)")
	f.StringVar(&clientTLS.Authorities, "tls-authorities", "", "certificate authorities that signed the servers' certificates (PEM file)")
}

// dialer returns how a client reaches the servers of conf: plain TCP, or TLS with the files of the flags.
func dialer(conf *config.Config) (func(context.Context, string) (net.Conn, error), error) {
	dial, err := config.ClientDial(clientTLS)
	switch {
	case err != nil:
		return nil, withCode(exitUsage, err)
	case dial == nil && conf.TLS.Enabled():
		return nil, withCode(exitUsage, fmt.Errorf("%s uses TLS: specify the client's TLS files with "+
			"--tls-certificate, --tls-key and --tls-authorities", conf.Path()))
	case dial == nil:
		return func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}, nil
	}
	return dial, nil
}

// openCode says whether a server that could not be opened has a damaged store, or something that has to be corrected
// before another start can succeed.
func openCode(err error) int {
	if errors.Is(err, config.ErrNotRepaired) {
		return exitFailed // when more servers run, another start succeeds
	}
	if errors.Is(err, persistentlog.ErrDamaged) || errors.Is(err, persistentlog.ErrFenced) {
		return exitStorage
	}
	var mistake *config.Error
	if errors.As(err, &mistake) || unusable(err) {
		return exitUsage
	}
	return exitFailed
}

// loadServerConfig is loadConfig for commands that run servers.
func loadServerConfig(path string) (*config.Config, error) {
	conf, err := loadConfig(path)
	if err == nil {
		err = clientsCanConnect(conf)
	}
	return conf, err
}

// clientsCanConnect refuses to run servers to which no client could ever connect. The file alone is no mistake: a
// program that has its server in its own process needs no address for clients.
func clientsCanConnect(conf *config.Config) error {
	reachable := func(m config.Member) bool { return m.ClientAddress != "" }
	if !conf.TLS.Enabled() || slices.ContainsFunc(conf.Members, reachable) {
		return nil
	}
	const text = "is missing: with [tls], clients can connect only to this address; add client_address = " +
		"\"HOST:PORT\" to each [[member]], with a separate port"
	return withCode(exitUsage, &config.Error{File: conf.Path(), Key: "member.client_address", Text: text})
}

// lookAtCertificates is what SIGHUP asks for. It does not wait for file systems.
func lookAtCertificates(servers []*runningServer) {
	for _, r := range servers {
		if s := r.current(); s != nil {
			go s.LookAtCertificates()
		}
	}
}

package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/persistentlog"
)

// clientTLS holds the TLS files with which a command connects to servers.
var clientTLS config.TLS

func addTLSFlags(c *cobra.Command) {
	f := c.PersistentFlags()
	f.StringVar(&clientTLS.Certificate, "tls-certificate", "", "client certificate, for a cluster with TLS (PEM file)")
	f.StringVar(&clientTLS.Key, "tls-key", "", "private key of --tls-certificate (PEM file)")
	f.StringVar(&clientTLS.Authorities, "tls-authorities", "", "certificate authorities that signed the servers' certificates (PEM file)")
}

// newDialer returns the function with which clients connect to the servers of conf: with clientTLS, a secret or neither.
func newDialer(conf *config.Config) (func(context.Context, string) (net.Conn, error), error) {
	return newDialerWith(conf, clientTLS)
}

// orPodTLS returns the given files. If there are none, a command in a pod uses the files that are mounted there.
func orPodTLS(conf *config.Config, files config.TLS) config.TLS {
	if files == (config.TLS{}) && conf.Pod != (config.Pod{}) {
		return conf.TLSFor(conf.Members[0])
	}
	return files
}

// watchClientTLS logs the problems of the command's TLS files, such as a certificate that expires soon, until ctx is done.
func watchClientTLS(ctx context.Context, conf *config.Config, logger *slog.Logger) error {
	paths := orPodTLS(conf, clientTLS)
	if !paths.Enabled() {
		return nil
	}
	files, err := certs.Open(certs.Paths(paths), certs.Owner{}, func(_ string, err error) error { return withCode(exitUsage, err) })
	if err == nil {
		go certs.LogProblems(files, logger, ctx.Done())
	}
	return err
}

func newDialerWith(conf *config.Config, files config.TLS) (func(context.Context, string) (net.Conn, error), error) {
	files = orPodTLS(conf, files)
	dial, err := conf.ClientDial(files)
	plain := files == config.TLS{}
	switch {
	case err != nil:
		return nil, withCode(exitUsage, withTLSVariables(err, files))
	case plain && conf.TLS.Enabled():
		return nil, withCode(exitUsage, fmt.Errorf("%s uses TLS: specify the client's TLS files with "+
			"--tls-certificate, --tls-key and --tls-authorities", conf.Path()))
	case dial == nil:
		return new(node.TCP).Dial, nil
	case plain || conf.TLS.Enabled():
		return dial, nil
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
			return nil, fmt.Errorf("%w; renew the server's certificate, or correct the clock", err)
		}
		if failed, ok := errors.AsType[*net.OpError](err); err != nil && (!ok || failed.Op != "dial") {
			err = withTLSVariables(err, files) // The handshake has failed, so the server may not use TLS at all.
		}
		return conn, err
	}, nil
}

// withTLSVariables adds the environment variables that have supplied any of the files to an error. They may have been
// exported for another cluster.
func withTLSVariables(err error, files config.TLS) error {
	var variables []string
	for flag, file := range map[string]string{"tls-certificate": files.Certificate, "tls-key": files.Key, "tls-authorities": files.Authorities} {
		if file != "" && file == os.Getenv(variableOf(flag)) {
			variables = append(variables, "$"+variableOf(flag))
		}
	}
	if len(variables) == 0 {
		return err
	}
	slices.Sort(variables)
	return fmt.Errorf("%w; the command uses TLS files from the environment: if they are not for this cluster, unset %s",
		err, strings.Join(variables, ", "))
}

// exitCodeForOpen returns the exit status for a server that could not be opened. The status tells a supervisor whether
// the store is damaged, the configuration is wrong, or another start may succeed.
func exitCodeForOpen(err error) int {
	if errors.Is(err, config.ErrNotRepaired) {
		return exitFailed // Another start succeeds once more servers are running.
	}
	if errors.Is(err, persistentlog.ErrDamaged) || errors.Is(err, persistentlog.ErrFenced) || isDiskStoreDamage(err) {
		return exitStorage
	}
	var mistake *config.Error
	if errors.As(err, &mistake) || needsOperator(err) {
		return exitUsage
	}
	return exitFailed
}

// loadServerConfig reads the configuration file of a command that runs servers. With TLS, it requires a client address.
func loadServerConfig(path string) (*config.Config, error) {
	conf, err := loadConfig(path)
	if err == nil {
		err = requireClientAddress(conf)
	}
	return conf, err
}

// requireClientAddress refuses a TLS configuration without any client address, because no client could connect.
// Config.Validate accepts such a file, since a program with an embedded server needs no client address.
func requireClientAddress(conf *config.Config) error {
	reachable := func(m config.Member) bool { return m.ClientAddress != "" }
	if !conf.TLS.Enabled() || slices.ContainsFunc(conf.Members, reachable) {
		return nil
	}
	const text = "is missing: with [tls], clients can connect only to this address; add client_address = " +
		"\"HOST:PORT\" to each [[member]], with a separate port or equal to address"
	return withCode(exitUsage, &config.Error{File: conf.Path(), Key: "member.client_address", Text: text})
}

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// tlsFlags holds the join flags for the new server's own TLS files, and the flag that allows it to run without TLS.
type tlsFlags struct {
	files           config.TLS
	serverOnlyFiles config.TLS // only the files from the --server-* flags, before shareWithClient has added any
	insecure        bool
}

const serverFileFlags = "--server-certificate, --server-key and --server-authorities"

func (s *tlsFlags) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&s.files.Certificate, "server-certificate", "", "the new server's certificate (PEM file)")
	f.StringVar(&s.files.Key, "server-key", "", "private key of --server-certificate (PEM file)")
	f.StringVar(&s.files.Authorities, "server-authorities", "", "certificate authorities that sign the cluster's certificates (PEM file)")
	f.BoolVar(&s.insecure, "insecure", false, "let the new server accept connections from other machines without TLS")
}

// shareWithClient fills in missing server files from the --tls-* flags, and missing client files from the --server-*
// flags. One set of files is enough for both, if its certificate was issued for a server.
func (s *tlsFlags) shareWithClient() {
	s.serverOnlyFiles = s.files
	complete := func(to *config.TLS, from config.TLS) {
		if to.Certificate == "" && to.Key == "" {
			to.Certificate, to.Key = from.Certificate, from.Key
		}
		to.Authorities = cmp.Or(to.Authorities, from.Authorities)
	}
	complete(&s.files, clientTLS)
	complete(&clientTLS, s.files)
}

// applyTo writes the TLS settings into a new configuration, with paths relative to the file's directory. Without TLS,
// it sets cluster.insecure if another member has a non-loopback address, because that member must already have this
// setting.
func (s *tlsFlags) applyTo(conf *config.Config, m config.Member, path string) error {
	conf.TLS = s.files
	if !conf.TLS.Enabled() {
		conf.Insecure = s.insecure
		for _, other := range conf.Members {
			conf.Insecure = conf.Insecure || other.ID != m.ID && !isLoopback(other.Address)
		}
		return nil
	}
	if _, _, _, err := conf.ServerTLS(m); err != nil {
		return withCode(exitUsage, fmt.Errorf("%w; specify the new server's TLS files with %s", err, serverFileFlags))
	}
	for _, name := range []*string{&conf.TLS.Certificate, &conf.TLS.Key, &conf.TLS.Authorities} {
		relative, err := relativeToConfig(path, *name)
		if err != nil {
			return err
		}
		*name = relative
	}
	return nil
}

// checkAgainst fails if the flags contradict an existing configuration. The --tls-* flags are not compared, because
// they are used only to connect.
func (s *tlsFlags) checkAgainst(conf *config.Config) error {
	for _, name := range []struct{ flag, value, has string }{
		{"--server-certificate", s.serverOnlyFiles.Certificate, conf.TLS.Certificate},
		{"--server-key", s.serverOnlyFiles.Key, conf.TLS.Key},
		{"--server-authorities", s.serverOnlyFiles.Authorities, conf.TLS.Authorities},
	} {
		if name.value == "" {
			continue
		}
		relative, err := relativeToConfig(conf.Path(), name.value)
		if err != nil {
			return err
		}
		if relative != name.has && name.value != name.has {
			return withCode(exitUsage, fmt.Errorf("%s exists and specifies %q, not the file given with %s; leave "+
				"out the flag, or edit the configuration", conf.Path(), name.has, name.flag))
		}
	}
	if s.insecure && !conf.Insecure {
		return withCode(exitUsage, fmt.Errorf("%s exists but does not set cluster.insecure = true; leave out "+
			"--insecure, or edit the file", conf.Path()))
	}
	return nil
}

// relativeToConfig returns the path of a file as the configuration file at path should list it: relative if the file is
// below the configuration's directory, otherwise absolute.
func relativeToConfig(path, name string) (string, error) {
	folder, err := filepath.Abs(filepath.Dir(path))
	if err != nil || filepath.IsAbs(name) {
		return name, err
	}
	full, err := filepath.Abs(name)
	if err != nil {
		return name, err
	}
	if relative, err := filepath.Rel(folder, full); err == nil && filepath.IsLocal(relative) {
		return relative, nil
	}
	return full, nil
}

func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	ip := net.ParseIP(host)
	return err == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
}

// explainTLS adds advice to a connection error that suggests that only one side uses TLS.
func explainTLS(err error) error {
	var plain tls.RecordHeaderError
	ended := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	switch {
	case errors.As(err, &plain):
		return fmt.Errorf("%w; the server does not use TLS: leave out the TLS files", err)
	case clientTLS.Enabled() && ended:
		return fmt.Errorf("%w; with TLS, use the server's client_address", err)
	case !clientTLS.Enabled() && (ended || errors.Is(err, client.ErrMalformed)):
		return fmt.Errorf("%w; if the cluster uses TLS, specify the new server's TLS files with %s", err, serverFileFlags)
	}
	return err
}

// addClientAddresses records the members' client addresses, because with TLS a client cannot connect to a peer address.
// known holds the addresses that the asked server has reported.
func addClientAddresses(conf *config.Config, asked raft.ServerID, from string, known map[raft.ServerID]string) {
	for i := range conf.Members {
		m := &conf.Members[i]
		if m.ID == asked {
			m.ClientAddress = from
		} else if known[m.ID] != m.Address {
			m.ClientAddress = known[m.ID]
		}
	}
}

// helloBytesMax limits the size of a server's response to a hello request.
const helloBytesMax = 1 << 20

// fetchClientAddresses asks the server at address for the client addresses of all members. An old server reports none.
func fetchClientAddresses(conf *config.Config, address string, timeout time.Duration) (map[raft.ServerID]string, error) {
	dial, err := newDialer(conf)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := dial(ctx, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close() //nolint:errcheck // The response has been read.
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	request := wire.ClientRequest{ID: 1, Method: wire.MethodHello, Version: wire.ClientVersion, Cluster: conf.Cluster}
	if _, err := conn.Write(wire.AppendClientRequest(nil, &request)); err != nil {
		return nil, err
	}
	hello, err := readHello(conn)
	if err != nil {
		return nil, fmt.Errorf("asking %s for the members: %w", address, err)
	}
	addresses := make(map[raft.ServerID]string, len(hello.Members))
	for _, m := range hello.Members {
		addresses[raft.ServerID(m.ID)] = m.Address
	}
	return addresses, nil
}

func readHello(from io.Reader) (hello wire.ClientHello, err error) {
	r := wire.NewClientReader(from, helloBytesMax, false)
	for {
		raw, err := r.Buffered()
		if err != nil {
			return hello, err
		}
		if raw == nil {
			if err := r.Fill(); err != nil {
				return hello, err
			}
			continue
		}
		answer, err := wire.ParseClientResponse(raw)
		if err != nil {
			return hello, err
		}
		if answer.Err != nil {
			return hello, answer.Err
		}
		err = answer.ClientValue(&hello)
		return hello, err
	}
}

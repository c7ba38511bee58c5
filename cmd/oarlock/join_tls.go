package main

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// security is what a new machine must be told beside the server of --from: its own TLS files, or that there are none.
type security struct {
	files    config.TLS
	named    config.TLS // files as the flags for them say, without those of a client
	insecure bool
}

const nameServerFiles = "--server-certificate, --server-key and --server-authorities"

func (s *security) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&s.files.Certificate, "server-certificate", "", "the new server's certificate (PEM file)")
	f.StringVar(&s.files.Key, "server-key", "", "private key of --server-certificate (PEM file)")
	f.StringVar(&s.files.Authorities, "server-authorities", "", "certificate authorities that sign the cluster's certificates (PEM file)")
	f.BoolVar(&s.insecure, "insecure", false, "let the new server accept connections from other machines without TLS")
}

// orClients completes the files of a server with those of --tls-certificate, --tls-key and --tls-authorities, and the
// other way round: one set serves for both, if it was signed for a server.
func (s *security) orClients() {
	s.named = s.files
	complete := func(to *config.TLS, from config.TLS) {
		if to.Certificate == "" && to.Key == "" {
			to.Certificate, to.Key = from.Certificate, from.Key
		}
		to.Authorities = cmp.Or(to.Authorities, from.Authorities)
	}
	complete(&s.files, clientTLS)
	complete(&clientTLS, s.files)
}

// apply puts into a new file what the flags say, and without TLS what the cluster shows: it has answered without, and
// servers listen off the loopback only if their own file allows it. Names of files begin at the folder of the new
// file.
func (s *security) apply(conf *config.Config, m config.Member, path string) error {
	conf.TLS = s.files
	if !conf.TLS.Enabled() {
		conf.Insecure = s.insecure
		for _, other := range conf.Members {
			conf.Insecure = conf.Insecure || other.ID != m.ID && !onLoopback(other.Address)
		}
		return nil
	}
	if _, _, _, err := conf.ServerTLS(m); err != nil {
		return withCode(exitUsage, fmt.Errorf("%w; specify the new server's TLS files with %s", err, nameServerFiles))
	}
	for _, name := range []*string{&conf.TLS.Certificate, &conf.TLS.Key, &conf.TLS.Authorities} {
		relative, err := fromFolderOf(path, *name)
		if err != nil {
			return err
		}
		*name = relative
	}
	return nil
}

// fits says whether a file that is there already has what the flags say. A client's files are only for calling.
func (s *security) fits(conf *config.Config) error {
	for _, name := range []struct{ flag, value, has string }{
		{"--server-certificate", s.named.Certificate, conf.TLS.Certificate},
		{"--server-key", s.named.Key, conf.TLS.Key},
		{"--server-authorities", s.named.Authorities, conf.TLS.Authorities},
	} {
		if name.value == "" {
			continue
		}
		relative, err := fromFolderOf(conf.Path(), name.value)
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

// fromFolderOf returns a file's name as a config in another folder has it.
func fromFolderOf(path, name string) (string, error) {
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

func onLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	ip := net.ParseIP(host)
	return err == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
}

// explainTLS adds to the error of asking a server what often is the reason: one side has TLS and the other has not.
func explainTLS(err error) error {
	var plain tls.RecordHeaderError
	ended := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	switch {
	case errors.As(err, &plain):
		return fmt.Errorf("%w; the server does not use TLS: leave out the TLS files", err)
	case clientTLS.Enabled() && ended:
		return fmt.Errorf("%w; with TLS, use the server's client_address", err)
	case !clientTLS.Enabled() && (ended || errors.Is(err, client.ErrMalformed)):
		return fmt.Errorf("%w; if the cluster uses TLS, specify the new server's TLS files with %s", err, nameServerFiles)
	}
	return err
}

// addClientAddresses writes down where clients reach the members: with TLS they cannot connect to the servers'
// addresses. known is what the asked server says of the others.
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

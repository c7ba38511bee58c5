package join

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"syscall"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/system/errno"
)

const serverFileFlags = "--server-certificate, --server-key and --server-authorities"

// completeTLS fills in missing files from another set. One set is enough for the server and the client, if its
// certificate was issued for a server.
func completeTLS(files, from config.TLS) config.TLS {
	if files.Certificate == "" && files.Key == "" {
		files.Certificate, files.Key = from.Certificate, from.Key
	}
	files.Authorities = cmp.Or(files.Authorities, from.Authorities)
	return files
}

// applyTLS writes the TLS settings into a new configuration, with paths relative to the file's directory. It sets
// cluster.insecure only on request.
func (r *Request) applyTLS(conf *config.Config, m config.Member) error {
	conf.TLS = completeTLS(r.ServerTLS, r.ClientTLS)
	if !conf.TLS.Enabled() {
		conf.Insecure = r.Insecure
		return nil
	}
	if _, _, _, err := conf.ServerTLS(m); err != nil {
		return usage(fmt.Errorf("%w; specify the new server's TLS files with %s", err, serverFileFlags))
	}
	for _, name := range []*string{&conf.TLS.Certificate, &conf.TLS.Key, &conf.TLS.Authorities} {
		relative, err := relativeToConfig(r.Path, *name)
		if err != nil {
			return err
		}
		*name = relative
	}
	return nil
}

// checkTLS fails if the flags contradict an existing configuration. The --tls-* flags are not compared, because
// they are used only to connect.
func (r *Request) checkTLS(conf *config.Config) error {
	for _, name := range []struct{ flag, value, has string }{
		{"--server-certificate", r.ServerTLS.Certificate, conf.TLS.Certificate},
		{"--server-key", r.ServerTLS.Key, conf.TLS.Key},
		{"--server-authorities", r.ServerTLS.Authorities, conf.TLS.Authorities},
	} {
		if name.value == "" {
			continue
		}
		relative, err := relativeToConfig(conf.Path(), name.value)
		if err != nil {
			return err
		}
		if relative != name.has && name.value != name.has {
			return usage(fmt.Errorf("%s exists and specifies %q, not the file given with %s; leave "+
				"out the flag, or edit the configuration", conf.Path(), name.has, name.flag))
		}
	}
	if r.Insecure && !conf.Insecure {
		return usage(fmt.Errorf("%s exists but does not set cluster.insecure = true; leave out "+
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

// checkProtection refuses a new configuration with which the server would not start. A token shows that the cluster has a
// secret, which the server can get later.
func checkProtection(conf *config.Config, m config.Member) error {
	spec, err := conf.InternalSpec(m.ID)
	if err != nil || spec.Refusal == nil || errors.Is(spec.Refusal, secret.ErrToken) {
		return err
	}
	return fmt.Errorf("%w; the flag --insecure sets that key", spec.Refusal)
}

// explainTLS adds advice to a connection error that suggests that only one side uses TLS.
func (r *Request) explainTLS(err error) error {
	var plain tls.RecordHeaderError
	ended := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errno.Is(err, syscall.ECONNRESET)
	switch {
	case r.ClientTLS.Enabled() && errors.As(err, &plain):
		return fmt.Errorf("%w; the server does not use TLS: leave out the TLS files", err)
	case r.ClientTLS.Enabled() && ended:
		return fmt.Errorf("%w; with TLS, use the server's client_address", err)
	case !r.ClientTLS.Enabled() && (ended || errors.Is(err, client.ErrMalformed)):
		return fmt.Errorf("%w; if the cluster uses TLS, set $%s, or specify the new server's TLS files with %s", err, secret.Variable, serverFileFlags)
	}
	return err
}

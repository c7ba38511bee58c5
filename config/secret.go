package config

import (
	"cmp"
	"errors"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/secret"
)

const secretFileKey = "cluster.secret_file"

// UseSecret gives servers and clients the line from `oarlock secret`, or gives a client its token. It takes precedence over
// SecretFile and the environment, and is never written to a file. An empty text changes nothing. The error is an *Error.
func (c *Config) UseSecret(text client.Secret) (err error) {
	if text != "" {
		c.secret, err = secret.FromOption(text)
	}
	return asError(err)
}

// serverSecret returns nil if the servers have no secret.
func (c *Config) serverSecret() (*secret.Secret, error) {
	if c.TLS.Enabled() {
		return nil, nil
	}
	return c.firstSecret(c.readSecretFile, secret.FromEnvironment)
}

// clientSecret prefers the environment, because the configuration names a file of the servers.
func (c *Config) clientSecret() (*secret.Secret, error) {
	return c.firstSecret(secret.FromEnvironment, c.readSecretFile)
}

func (c *Config) firstSecret(sources ...func() (*secret.Secret, error)) (found *secret.Secret, err error) {
	found = c.secret
	for _, source := range sources {
		if found == nil && err == nil {
			found, err = source()
		}
	}
	return found, asError(err)
}

func asError(err error) error {
	if err == nil {
		return nil
	}
	return &Error{Text: err.Error(), Err: err}
}

func (c *Config) readSecretFile() (*secret.Secret, error) {
	if c.SecretFile == "" {
		return nil, nil
	}
	return secret.FromFile(c.resolvePath(c.SecretFile), secretFileKey)
}

// checkSecret finds the mistakes that do not depend on the environment.
func (c *Config) checkSecret() error {
	switch hasSecret := c.secret != nil || c.SecretFile != ""; {
	case secret.IsQuotedIn(c.SecretFile):
		return c.invalid(secretFileKey, "must be the path of a file, but has the secret itself; put that into $%s", secret.Variable)
	case hasSecret && c.TLS != (TLS{}):
		return c.invalid("tls", "cannot be combined with a secret; remove the certificates or the secret")
	}
	return nil
}

// describeSecret gives s its secret, or the reason why its server must not start.
func (c *Config) describeSecret(s *node.Spec) {
	s.Insecure = c.Insecure
	if s.Secret, s.Refusal = c.serverSecret(); s.Refusal != nil || c.TLS.Enabled() {
		return
	}
	if a, ok := s.Server.Clients.Authorizer.(*certs.Authorizer); ok {
		a.Secret = s.Secret
	} else if s.Secret != nil {
		s.Server.Clients.Authorizer = &certs.Authorizer{Cluster: c.Cluster, Secret: s.Secret}
	}
	s.Refusal = cmp.Or(c.checkProtection(s.Secret != nil), asError(s.Secret.RefuseToken()))
}

// checkProtection finds what a server without certificates would leave open. It is no part of Validate, because a file cannot
// show whether a start will have a secret.
func (c *Config) checkProtection(hasSecret bool) error {
	var found []error
	if c.Rights.Limited() && !hasSecret {
		found = append(found, c.invalid(c.firstRightsKey(), "needs TLS, or servers cannot distinguish clients: give every server "+
			"the line from `oarlock secret` as $%s, or configure [tls]", secret.Variable))
	} else if c.Rights.Limited() && c.Insecure {
		found = append(found, c.invalid(c.firstRightsKey(), "restricts nobody while cluster.insecure admits callers without a "+
			"token; remove one of the two"))
	}
	if !hasSecret && !c.Insecure {
		found = append(found, c.checkListeners())
	}
	return errors.Join(found...)
}

// firstRightsKey returns a key of [rights] that the configuration sets, so that an error can show its line.
func (c *Config) firstRightsKey() string {
	for _, key := range []string{"rights.read", "rights.write", "rights.admin", "rights.feed"} {
		if _, set := c.lines[key]; set {
			return key
		}
	}
	return "rights"
}

// checkListeners reports the first listener that other machines could reach. The advice would be the same for the others.
func (c *Config) checkListeners() error {
	for _, m := range c.Members {
		listen := "listen"
		if m.Listen == "" {
			listen = "address"
		}
		for _, name := range []string{listen, "client_address"} {
			value, err := c.Value(memberKey(m.ID, name))
			if err == nil && value != "" && !isLoopback(value) {
				return c.invalid(memberKey(m.ID, name), "other machines can reach %q, but there is no TLS: give "+
					"every server the line from `oarlock secret` as $%s, configure [tls], or set cluster.insecure = true if "+
					"everyone on that network is allowed to read and write all data", value, secret.Variable)
			}
		}
	}
	return nil
}

package launch

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
)

const (
	insecureKey   = "cluster.insecure"
	secretFileKey = "cluster.secret_file"
)

// applySecret gives a configuration the program's secret. Call it after all other settings.
func (o Options) applySecret(c *config.Config) error {
	if o.file.values[secretFileKey] != "" { // The operator's file wins.
		return nil
	}
	if path := o.Settings[secretFileKey]; path != "" && o.Base == nil {
		c.SecretFile = workdir.Absolute(path) // The saved file would resolve it against the data directory.
	}
	return c.UseSecret(o.Secret)
}

// checkProtection refuses a valid configuration whose server would be open to strangers. Beside a secret, it first turns off
// an insecure that only an earlier start has saved.
func (o Options) checkProtection(c *config.Config) error {
	spec, err := c.InternalSpec(o.ID)
	if err != nil {
		return err
	}
	isGiven := o.Base != nil || o.Insecure || o.Settings[insecureKey] != "" || o.file.values[insecureKey] != ""
	if spec.Secret != nil && c.Insecure && !isGiven {
		c.Insecure = false
		return o.checkProtection(c)
	}
	return errors.Join(o.file.locate(spec.Refusal), o.checkListener(spec))
}

var insecureLine = regexp.MustCompile(`(?m)^([^#\n]*insecure\s*=\s*)true`)

// forgetInsecure turns the saved insecure off once the server runs with only the secret. Otherwise a start that lacks the
// secret by mistake would serve anyone. It keeps the rest of the file, which the operator may have edited.
func (o Options) forgetInsecure(spec *node.Spec) error {
	hasSavedFile := o.Base == nil && o.Dir != ""
	if !hasSavedFile || spec.Secret == nil || spec.Insecure {
		return nil
	}
	content, err := smallfile.Read(o.dir().ClusterFile(), fileBytesMax)
	if err == nil && insecureLine.Match(content) {
		err = o.dir().SaveClusterFile(insecureLine.ReplaceAllString(string(content), "${1}false"))
	}
	if err != nil {
		return fmt.Errorf("cannot turn off %s in %s, so a start without the secret may serve anyone: %w", insecureKey, o.dir().ClusterFile(), err)
	}
	return nil
}

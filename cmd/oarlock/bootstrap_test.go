package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// The list of this test names the machine LOCALHOST. That reaches the loopback interface, but is a host name like any other.
func TestBootstrapNeedsAnAdministratorAndWorksOnce(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 2)
	c.members = strings.ReplaceAll(c.members, "127.0.0.1", "LOCALHOST")
	oarlock(t, "certs", c.dir, "--cluster", c.name, "--members", c.members, "--client", "ops", "--client", "app").succeeds(t)
	flags := c.tlsFlags("rights.admin=ops", "rights.write=app")
	first := c.start(1, flags...)
	c.as("ops", "bootstrap", "--timeout", "300ms").fails(t, exitFailed, "does not answer", "nothing was changed")
	c.start(2, flags...)
	eventually(t, "the server logs the command", func() error {
		if log := first.log.String(); !strings.Contains(log, "run `oarlock bootstrap "+c.address(1)+"`") {
			return fmt.Errorf("the log is: %s", log)
		}
		return nil
	})
	c.as("app", "bootstrap").fails(t, exitFailed, "denied")
	require.NoDirExists(t, c.data(1))
	require.Equal(t, "the cluster is bootstrapped\n", c.as("ops", "bootstrap").succeeds(t))
	c.as("app", "kv", "put", "greeting", "hello").succeeds(t)
	c.as("ops", "bootstrap").fails(t, exitFailed, "the cluster already exists")
}

package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/internal/secret"
)

func newSecret() *cobra.Command {
	var client string
	var isAdmin bool
	c := &cobra.Command{
		Use: "secret", Short: "Print a new secret for the servers, or a client's token", Args: exactArgs(),
		Long: "Print a new random secret. Give it to every server as $OARLOCK_SECRET, or in the file that $OARLOCK_SECRET_FILE\n" +
			"or the setting cluster.secret_file names. The servers then use TLS, and admit only callers that have the secret\n" +
			"or one of its tokens. Clients and this command read the same variables. If the output is a file, only its\n" +
			"owner can read it afterwards.\n\n" +
			"With --client, print a token of the secret in the environment. It lets an application read and write. With\n" +
			"--admin, it also allows backups, rollbacks, the feed and changes of the cluster. [rights] overrides both.\n" +
			"The same flags always give the same token, and the servers need no restart for a new one. A token cannot pose\n" +
			"as a server or as another client. `oarlock revoke NAME` ends both kinds. See docs/operate/secrets.md.",
		Example: "  oarlock secret >secret.txt\n  OARLOCK_SECRET_FILE=secret.txt oarlock secret --client shop",
	}
	c.Flags().StringVar(&client, "client", "", "print the token of the client with this name")
	c.Flags().BoolVar(&isAdmin, "admin", false, "give the token every right (with --client)")
	c.RunE = func(c *cobra.Command, _ []string) (err error) {
		line := secret.New()
		switch hasClient := c.Flags().Changed("client"); {
		case hasClient && isAdmin:
			line, err = tokenOf(client, secret.Admin)
		case hasClient:
			line, err = tokenOf(client, secret.Limited)
		case isAdmin:
			err = errors.New("--admin needs --client NAME")
		}
		if err != nil {
			return withCode(exitUsage, err)
		}
		if err := makeOutputPrivate(); err != nil {
			return fmt.Errorf("cannot keep other users from reading the output file; use a file that you own, or a pipe: %w", err)
		}
		_, err = fmt.Fprintln(stdout, line)
		return err
	}
	return c
}

func tokenOf(client string, kind secret.Kind) (string, error) {
	servers, err := secret.FromEnvironment()
	if err != nil {
		return "", err
	}
	if servers == nil {
		return "", fmt.Errorf("--client needs the servers' secret; set $%s or $%s", secret.Variable, secret.FileVariable)
	}
	return servers.Token(client, kind)
}

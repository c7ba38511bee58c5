package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/internal/secret"
)

func newSecret() *cobra.Command {
	var client string
	c := &cobra.Command{
		Use: "secret", Short: "Print a new secret for the servers, or a client's token", Args: exactArgs(),
		Long: "Print a new random secret. Give it to every server as $OARLOCK_SECRET, or in the file that $OARLOCK_SECRET_FILE\n" +
			"or the setting cluster.secret_file names. The servers then use TLS, and admit only callers that have the secret\n" +
			"or one of its tokens. Clients and this command read the same variables. If the output is a file, only its\n" +
			"owner can read it afterwards.\n\n" +
			"With --client, print a token of the secret in the environment. A token cannot pose as a server or as another\n" +
			"client, and [rights] and revocations use its name. The same name always gives the same token, and the servers\n" +
			"need no restart for a new one. See docs/operate/secrets.md.",
		Example: "  oarlock secret >secret.txt\n  OARLOCK_SECRET_FILE=secret.txt oarlock secret --client shop",
	}
	c.Flags().StringVar(&client, "client", "", "print the token of the client with this name")
	c.RunE = func(c *cobra.Command, _ []string) (err error) {
		line := secret.New()
		if c.Flags().Changed("client") {
			if line, err = tokenOf(client); err != nil {
				return withCode(exitUsage, err)
			}
		}
		if err := makeOutputPrivate(); err != nil {
			return fmt.Errorf("cannot keep other users from reading the output file; use a file that you own, or a pipe: %w", err)
		}
		_, err = fmt.Fprintln(stdout, line)
		return err
	}
	return c
}

func tokenOf(client string) (string, error) {
	servers, err := secret.FromEnvironment()
	if err != nil {
		return "", err
	}
	if servers == nil {
		return "", fmt.Errorf("--client needs the servers' secret; set $%s or $%s", secret.Variable, secret.FileVariable)
	}
	return servers.Token(client)
}

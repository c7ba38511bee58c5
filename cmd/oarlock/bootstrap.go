package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/node"
)

func newBootstrap() *cobra.Command {
	var timeout time.Duration
	c := withConfigArg(&cobra.Command{
		Use:   "bootstrap [CONFIG]",
		Short: "Let empty servers begin their cluster, once",
		Long: "Servers that start from a list with empty data directories wait for this command, unless all are on loopback.\n" +
			"Run it once, when all listed servers run, with the address of any of them:\n\n" +
			"  oarlock bootstrap 10.0.0.1:4501\n\n" +
			"It returns when the cluster exists. With start.from_backup, the cluster begins from that backup. If the\n" +
			"command is interrupted, repeat it. It fails if the cluster already exists.\n\n" +
			"Never put it into a start script: servers whose disks are not mounted would begin a second, empty cluster.",
	}, func(c *cobra.Command, path string, _ []string) error {
		servers, err := newBootstrapClient(path)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), timeout)
		defer cancel()
		began, reported := time.Now(), false
		err = admin.Of(servers).Bootstrap(ctx, func(reason error) {
			if !reported && time.Since(began) > probeTimeout {
				fmt.Fprintf(stderr, "waiting: %v\n", reason)
				reported = true
			}
		})
		if err == nil {
			fmt.Fprintln(stdout, "the cluster is bootstrapped")
		}
		return errors.Join(err, servers.Close())
	})
	// A command that waited for ever would permit a cluster long after its operator has forgotten it.
	c.Flags().DurationVar(&timeout, "timeout", time.Minute, "stop waiting for the servers after this long")
	return c
}

// newBootstrapClient returns a client of exactly the given servers. A search for the members would skip those that are silent.
func newBootstrapClient(path string) (*client.Client, error) {
	addresses := addressesIn(path)
	if addresses == nil {
		conf, err := loadConfig(path)
		if err != nil {
			return nil, err
		}
		return newAdminClient(conf, 0)
	}
	conf := config.Default()
	conf.UseNetwork(new(node.TCP))
	return newClientWith(conf, nil, client.Options{Servers: addresses, Sessionless: true, ResponseBytesMax: statusBytesMax})
}

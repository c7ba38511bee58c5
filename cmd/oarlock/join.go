package main

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/join"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

func newJoin() *cobra.Command {
	var r join.Request
	var asJSON bool
	c := withConfigArg(&cobra.Command{
		Use:   "join [CONFIG] ID",
		Short: "Format a data directory for a server that joins a running cluster",
		Long: "Formats the data directory of server ID. Then start the server with your application (for the built-in\n" +
			"key-value store: `oarlock node`), and run one of these commands:\n\n" +
			"  oarlock member add      if no server ever had this id\n" +
			"  oarlock member replace  if the server is a member and has lost its disk\n\n" +
			"If CONFIG does not list the server, pass --address, and the command adds the server to CONFIG. If CONFIG\n" +
			"does not exist, pass the address of a running server with --from. The command then fetches the cluster\n" +
			"id, the members and the shared settings, such as [rights], and creates CONFIG, whose directory must exist.\n" +
			"It marks each setting that it has copied. If you set such a key again in CONFIG, your line wins.\n\n" +
			"If your program creates the cluster in code, call its Join function instead of this command.\n\n" +
			"If the cluster has a secret, set $OARLOCK_SECRET for this command and for the new server.\n\n" +
			"With certificates, --from must be the client_address of a running server. --server-certificate, --server-key and\n" +
			"--server-authorities specify the new server's TLS files. The command also uses these files to connect to\n" +
			"the running server, unless you pass --tls-certificate, --tls-key and --tls-authorities.",
	}, func(_ *cobra.Command, path string, rest []string) error { return runJoin(path, rest[0], r, asJSON) })
	c.Flags().StringVar(&r.From, "from", "", "HOST:PORT of a running server to query when creating CONFIG")
	c.Flags().StringVar(&r.Address, "address", "", "address where other servers will reach the new one (HOST:PORT)")
	c.Flags().StringVar(&r.Listen, "listen", "", "address to listen on, if it differs from --address")
	c.Flags().StringVar(&r.ClientAddress, "client-address", "", "HOST:PORT of a separate client listener on the new server")
	c.Flags().StringVar(&r.Data, "data", "", "data directory, relative to CONFIG (default: next to the other members' directories)")
	c.Flags().StringVar(&r.Zone, "zone", "", "the server's zone, such as its data centre")
	c.Flags().BoolVar(&r.Spare, "spare", false, "mark the server as a spare: a learner that takes the vote of a dead server")
	c.Flags().DurationVar(&r.Timeout, "timeout", 10*time.Second, "how long to try to reach the server given with --from")
	c.Flags().StringVar(&r.ServerTLS.Certificate, "server-certificate", "", "the new server's certificate (PEM file)")
	c.Flags().StringVar(&r.ServerTLS.Key, "server-key", "", "private key of --server-certificate (PEM file)")
	c.Flags().StringVar(&r.ServerTLS.Authorities, "server-authorities", "", "certificate authorities that sign the cluster's certificates (PEM file)")
	c.Flags().BoolVar(&r.Insecure, "insecure", false, "let the new server accept connections from other machines without TLS")
	c.Flags().BoolVar(&asJSON, "json", false, "print the result as JSON")
	return c
}

func runJoin(path, word string, r join.Request, asJSON bool) error {
	id, err := strconv.ParseUint(word, 10, 64)
	if err != nil || id == 0 {
		return withCode(exitUsage, fmt.Errorf("ID %q is not a positive whole number", word))
	}
	if addresses := splitAddresses(r.From); len(addresses) > 1 {
		return withCode(exitUsage, fmt.Errorf("--from takes the address of one running server, such as %s", addresses[0]))
	}
	r.Path, r.ID, r.ClientTLS, r.Dialer = path, raft.ServerID(id), clientTLS, adminDialer
	joined, err := join.Run(r)
	if errors.As(err, new(join.UsageError)) {
		return withCode(exitUsage, err)
	} else if err != nil {
		return err
	}
	conf, m := joined.Config, joined.Member
	out, view := noticeOutput(asJSON), initObject(conf, m)
	view["address"], view["already_listed"] = m.Address, joined.AlreadyListed
	switch joined.Edit {
	case join.AddedMember:
		fmt.Fprintf(out, "added member %d at %s to %s\n", m.ID, m.Address, path)
	case join.CreatedFile:
		fmt.Fprintf(out, "wrote %s: cluster %s, %d members\n", path, conf.Cluster, len(conf.Members))
		if conf.Insecure {
			fmt.Fprintln(out, "the file has cluster.insecure = true: without TLS, anyone who can reach a server can read and write all data")
		}
	}
	for _, note := range joined.Notes {
		fmt.Fprintln(stderr, note)
	}
	fmt.Fprintf(out, "formatted server %d in %s; it is not a member yet\n", m.ID, conf.DataDir(m))
	fmt.Fprintln(out, startAdvice("the server", path, m.ID))
	if joined.MayBeMember {
		fmt.Fprintf(out, "then replace its lost store: oarlock member replace %s %d\n", shell.Word(path), m.ID)
		fmt.Fprintf(out, "or, if it was never a member, add it: oarlock member add %s %d\n", shell.Word(path), m.ID)
	} else {
		fmt.Fprintf(out, "then add it: oarlock member add %s %d\n", shell.Word(path), m.ID)
	}
	elsewhere := fmt.Sprintf("write %d@%s instead of %d", m.ID, m.Address, m.ID)
	if conf.TLS.Enabled() { // The address then accepts only servers, so a command needs the client address too.
		elsewhere = "first copy its [[member]] table from " + path
	}
	fmt.Fprintln(out, "on a machine whose configuration file does not list this server,", elsewhere)
	return printJSONIf(asJSON, view)
}

package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/authority"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/transport"
)

type certsFlags struct {
	cluster, members string
	hosts, clients   []string
	revoke           []string
	valid            durationFlag
	renew, keep      bool
}

func newCerts() *cobra.Command {
	f := certsFlags{valid: durationFlag(authority.DefaultLifetime)}
	c := &cobra.Command{
		Use:   "certs DIR",
		Short: "Create and renew the certificates for TLS",
		Long: "Creates the certificates that DIR lacks, each with a .key file: an authority (ca.crt), one for each server\n" +
			"(server-ID.crt), and one for each client (client-NAME.crt).\n\n" +
			"  oarlock certs tls --cluster shop --members 1@10.0.0.1:4501,2@10.0.0.2:4501 --client admin\n\n" +
			"Give each server and client its own two files, ca.crt, and ca.crt.revoked if it exists. Keep ca.key off the\n" +
			"servers.\n\n" +
			"--renew replaces the keys and certificates that --members and --client name, or else all in DIR. The\n" +
			"authority is never replaced. An old certificate stays valid until you revoke it: DIR/serials.txt lists the\n" +
			"serial numbers. --revoke adds every certificate of a client or server, including its present one, to\n" +
			"DIR/ca.crt.revoked. See docs/operate/secrets.md.",
		Args: exactArgs("DIR"),
		RunE: func(c *cobra.Command, given []string) error {
			if err := checkDestination("DIR", given[0]); err != nil {
				return err
			}
			if c.Flags().Changed("revoke") {
				return revokeCertificates(c, given[0], f.revoke)
			}
			requests, err := f.requests(c)
			if err != nil {
				return withCode(exitUsage, err)
			}
			terms := authority.Terms{Keep: f.keep}
			if c.Flags().Changed("valid") {
				terms.Valid = time.Duration(f.valid)
			}
			return f.write(given[0], requests, terms)
		},
	}
	c.Flags().StringVar(&f.cluster, "cluster", "", "name or id of the cluster (required with --members)")
	c.Flags().StringVar(&f.members, "members", "", "servers that need a certificate, as ID@HOST:PORT,…")
	refuseRepeats(c.Flag("members"))
	c.Flags().StringArrayVar(&f.hosts, "host", nil, "further host name or IP address of these servers; repeatable")
	c.Flags().StringArrayVar(&f.clients, "client", nil, "`NAME` of a client that needs a certificate, as in [rights]; repeatable")
	c.Flags().Var(&f.valid, "valid", "lifetime of the new certificates")
	c.Flags().BoolVar(&f.renew, "renew", false, "replace existing keys and certificates")
	c.Flags().BoolVar(&f.keep, "keep", false, "keep the host names and the lifetime of each certificate (with --renew)")
	c.Flags().StringArrayVar(&f.revoke, "revoke", nil, "revoke all certificates of `NAME`, such as laptop or server-1; repeatable")
	return c
}

// requests returns the certificates that the flags name.
func (f *certsFlags) requests(c *cobra.Command) (requests []authority.Request, err error) {
	servers := slices.ContainsFunc([]string{"cluster", "members", "host"}, c.Flags().Changed)
	switch {
	case f.valid <= 0:
		return nil, errors.New("--valid must be a positive duration, such as 90d")
	case f.keep && !f.renew:
		return nil, errors.New("--keep needs --renew")
	case servers && (f.cluster == "" || f.members == ""):
		return nil, errors.New("the certificates of servers need both --cluster NAME and --members LIST")
	case servers:
		if requests, err = f.serverRequests(); err != nil {
			return nil, err
		}
	case len(f.clients) == 0 && !f.renew:
		return nil, errors.New("no certificate is named; pass --cluster and --members, --client, or --renew")
	}
	for _, name := range f.clients {
		r, err := authority.Client(name)
		if err != nil {
			return nil, err
		}
		requests = append(requests, r)
	}
	return requests, nil
}

func (f *certsFlags) serverRequests() (requests []authority.Request, err error) {
	members, err := launch.ParseMembers(f.members)
	if err == nil {
		_, err = node.CheckList(members[0].ID, members)
	}
	if err != nil {
		return nil, fmt.Errorf("--members: %w", err)
	}
	for _, m := range members {
		host, err := transport.HostOf(m.Address)
		if err != nil {
			return nil, err
		}
		r, err := authority.Server(node.ClusterNamed(f.cluster), m.ID, append([]string{host}, f.hosts...))
		if err != nil {
			return nil, err
		}
		requests = append(requests, r)
	}
	return requests, nil
}

// write signs the requested certificates that dir lacks, or with --renew all of them.
func (f *certsFlags) write(dir string, requests []authority.Request, terms authority.Terms) error {
	ca, created, err := authority.Open(dir, !f.renew)
	if err != nil {
		return err
	}
	if created {
		fmt.Fprintf(stdout, "created the authority %s.crt; keep %[1]s.key secret, and off the servers\n", ca.Path(authority.Name))
	}
	if len(requests) == 0 {
		if requests, err = ca.Existing(); err != nil {
			return err
		}
	}
	if len(requests) == 0 {
		return fmt.Errorf("%s has no certificate to renew; name the certificates with --members or --client", dir)
	}
	kept := make(map[string]bool)
	if !f.renew {
		for _, r := range requests {
			if kept[r.Name], err = ca.Has(r); err != nil {
				return err
			}
		}
	}
	for _, r := range requests {
		if kept[r.Name] {
			fmt.Fprintf(stdout, "kept %s.crt\n", ca.Path(r.Name))
			continue
		}
		expires, warnings, err := ca.Sign(r, terms)
		if err != nil {
			return err
		}
		fmt.Fprintf(stdout, "wrote %s.crt and its key, valid until %s\n", ca.Path(r.Name), expires.UTC().Format(time.DateOnly))
		for _, warning := range warnings {
			fmt.Fprintf(stderr, "warning: %s\n", warning)
		}
	}
	return nil
}

// revokeCertificates writes nothing unless the authority knows every name.
func revokeCertificates(c *cobra.Command, dir string, names []string) error {
	if slices.ContainsFunc([]string{"cluster", "members", "host", "client", "valid", "renew", "keep"}, c.Flags().Changed) {
		return withCode(exitUsage, errors.New("--revoke takes no other flag; revoke first, and then create or renew certificates"))
	}
	ca, _, err := authority.Open(dir, false)
	if err != nil {
		return err
	}
	all := make([]authority.Issued, len(names))
	for i, name := range names {
		if all[i], err = ca.Find(name); err != nil {
			return fmt.Errorf("nothing was revoked: %w", err)
		}
	}
	var incomplete error
	for _, issued := range all {
		if err := ca.Revoke(issued); err != nil {
			return fmt.Errorf("cannot revoke %s: %w", issued.File, err)
		}
		fmt.Fprintf(stdout, "revoked %s: %s\n", ca.Path(issued.File), strings.Join(issued.Serials, ", "))
		if !issued.Complete {
			incomplete = errors.Join(incomplete, fmt.Errorf("serials.txt may lack earlier certificates of %s; to revoke those too, "+
				"add their common name to %s", issued.File, ca.Path(authority.RevokedFile)))
		}
	}
	fmt.Fprintf(stdout, "copy %s to every server, or pass a client's serial numbers to `oarlock revoke`; --renew issues a new "+
		"certificate for the same name\n", ca.Path(authority.RevokedFile))
	return withCode(exitNoResult, incomplete)
}

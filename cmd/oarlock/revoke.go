package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/authority"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// revokeCommand holds the flags and the state of `oarlock revoke`.
type revokeCommand struct {
	request wire.RevokeRequest
	timeout time.Duration
	// mayNameServer is set unless each name comes from the file of a client's certificate.
	mayNameServer bool
}

func newRevoke() *cobra.Command {
	var r revokeCommand
	c := &cobra.Command{
		Use: "revoke [NAME...]", Short: "Revoke a client's token or certificate, or list the revoked ones", Args: cobra.ArbitraryArgs,
		Long: "Every server closes the client's connections, and refuses new ones. The revocation outlasts restarts, replaced\n" +
			"disks, rotations and rollbacks. The command needs admin rights, but no leader.\n\n" +
			"  oarlock revoke laptop                  both kinds of token, or every certificate, with that name\n" +
			"  oarlock revoke tls/client-laptop.crt   only that certificate; or write serial=4F1A\n" +
			"  oarlock revoke --lift laptop           admit the client again\n" +
			"  oarlock revoke                         print the revoked names, as lines for a .revoked file\n\n" +
			"It revokes neither the secret nor a server's certificate; see docs/operate/secrets.md.\n\n" +
			"Exit status 1: no server has made the change.\n" +
			"Exit status 5: some servers have not; the message names them. A server that is down learns it from the others.",
		RunE: r.run,
	}
	c.Flags().BoolVar(&r.request.Lift, "lift", false, "end the revocation of these names")
	c.Flags().DurationVar(&r.timeout, "timeout", 30*time.Second, "stop waiting for the servers after this long")
	return c
}

func (r *revokeCommand) run(c *cobra.Command, given []string) (err error) {
	if r.request.Lift && len(given) == 0 {
		return withCode(exitUsage, fmt.Errorf("--lift needs a NAME; usage: %s", c.UseLine()))
	}
	for _, word := range given {
		if err := r.addName(word); err != nil {
			return withCode(exitUsage, err)
		}
	}
	if err := prepareTarget(c, configFlag(c)); err != nil {
		return err
	}
	conf, err := target{path: configFlag(c), timeout: r.timeout, redirects: true}.load(c.Context())
	if err != nil {
		return err
	}
	cluster, err := newAdminClient(conf, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	ctx, cancel := context.WithTimeout(c.Context(), r.timeout)
	defer cancel()
	preferCommonestHistory(conf, cluster, r.timeout)
	return r.report(admin.Of(cluster).Revoke(ctx, r.request))
}

// addName replaces a token or a certificate's file by the name that the servers need.
func (r *revokeCommand) addName(word string) error {
	names := secret.NamesOfTokens(word)
	switch extension := filepath.Ext(word); {
	case len(names) > 0:
	case secret.IsQuotedIn(word):
		return errors.New("the argument is the secret, or a damaged token; pass the client's name, or rotate the secret")
	case extension == ".crt" || extension == ".pem":
		certificate, err := authority.ReadCertificate(word)
		if err != nil {
			return fmt.Errorf("cannot read the certificate %s: %w", word, err)
		}
		isOfServer := func(uri *url.URL) bool { return certs.IsServerURI(uri.String()) }
		if !r.request.Lift && (certificate.IsCA || slices.ContainsFunc(certificate.URIs, isOfServer)) {
			return fmt.Errorf("%s is not a client's certificate; for a server's, use `oarlock certs DIR --revoke NAME`", word)
		}
		names = []string{"serial=" + certificate.SerialNumber.Text(16)}
	case addressesIn(word) != nil || extension == ".toml":
		return fmt.Errorf("%q is not a client's name; write -c before an address or a configuration", word)
	case isRegular(word) && extension != "":
		return fmt.Errorf("%s is a file; pass the client's name, its token, or a certificate that ends in .crt or .pem", word)
	default:
		names, r.mayNameServer = []string{word}, true
	}
	r.request.Names = append(r.request.Names, names...)
	return nil
}

// report prints what the servers have done, and returns an error that names the others.
func (r *revokeCommand) report(outcomes []admin.RevokeOutcome) error {
	var done []admin.RevokeOutcome
	var list revocation.List
	var failures []error
	for _, o := range outcomes {
		own, err := revocation.Decode(o.Result.List)
		if err = cmp.Or(o.Err, err); err != nil {
			failures = append(failures, r.describeFailure(o, err))
			continue
		}
		done, list = append(done, o), list.Merge(own)
		if o.Result.Open && !r.request.Lift {
			failures = append(failures, fmt.Errorf("server %d admits callers without a token or a certificate", o.Server))
		}
	}
	if len(done) == 0 {
		differs := func(o admin.RevokeOutcome) bool { return o.Result.Refusal != outcomes[0].Result.Refusal }
		if len(outcomes) > 0 && outcomes[0].Result.Refusal != "" && !slices.ContainsFunc(outcomes, differs) {
			return outcomes[0].Err
		}
		return errors.Join(failures...)
	}
	printDoubts(done)
	if len(r.request.Names) == 0 {
		for _, failure := range failures {
			fmt.Fprintf(stderr, "warning: %v\n", failure)
		}
		return printRevoked(list, done)
	}
	if err := r.printChange(list, done); err != nil {
		return errors.Join(append(failures, err)...)
	}
	return withCode(exitNoResult, errors.Join(failures...))
}

func (r *revokeCommand) describeFailure(o admin.RevokeOutcome, err error) error {
	lack := "may still admit the client"
	if len(r.request.Names) == 0 {
		lack = "has not sent its list"
	} else if r.request.Lift {
		lack = "may still refuse the client"
	}
	switch {
	case o.Server == 0:
		return fmt.Errorf("%s: %w", o.Address, err)
	case errors.Is(err, admin.ErrNoRevocations):
		return fmt.Errorf("server %d %s: %w; edit that file, or upgrade the server", o.Server, lack, err)
	case errors.Is(err, wire.ErrNotSent) && len(r.request.Names) > 0:
		return fmt.Errorf("server %d %s, until it reaches another server: %w", o.Server, lack, err)
	}
	return fmt.Errorf("server %d %s: %w", o.Server, lack, err)
}

func (r *revokeCommand) printChange(list revocation.List, done []admin.RevokeOutcome) (err error) {
	var servers []raft.ServerID
	for _, o := range done {
		servers = append(servers, o.Server)
	}
	result, verb := done[0].Result, "revoked"
	if r.request.Lift {
		verb = "lifted the revocation of"
	}
	for _, name := range slices.Compact(result.Names) {
		if _, isListed := list[name]; isListed {
			fmt.Fprintf(stdout, "%s %s on %s\n", verb, name, wire.NameServers(servers))
		} else {
			err = errors.Join(err, fmt.Errorf("%q was never revoked; `oarlock revoke` lists the names", name))
		}
	}
	if result.Certificates && r.mayNameServer && !r.request.Lift {
		fmt.Fprintf(stderr, "note: this shuts out only clients; a server's certificate must be in %s on every server\n", authority.RevokedFile)
	}
	return err
}

func printDoubts(done []admin.RevokeOutcome) {
	var doubts []string
	for _, o := range done {
		doubts = append(doubts, o.Result.Doubts...)
	}
	slices.Sort(doubts)
	for _, doubt := range slices.Compact(doubts) {
		fmt.Fprintf(stderr, "warning: %s\n", doubt)
	}
}

// printRevoked prints lines that a file of revoked names accepts.
func printRevoked(list revocation.List, done []admin.RevokeOutcome) error {
	for _, name := range list.Revoked() {
		var remarks []string
		if at := time.UnixMilli(int64(list[name].Revoked)); at.Year() > 2000 { // A lower stamp is only a count.
			remarks = append(remarks, "revoked at "+at.UTC().Format(time.RFC3339))
		}
		for _, o := range done {
			if slices.Contains(o.Result.Vanished, name) {
				remarks = append(remarks, fmt.Sprintf("has vanished from the file of server %d", o.Server))
			}
		}
		if slices.ContainsFunc(done, func(o admin.RevokeOutcome) bool { return slices.Contains(o.Result.OfServers, name) }) {
			name, remarks = "# "+name, append(remarks, "matches a server, but applies only to clients")
		}
		if len(remarks) > 0 {
			name += " # " + strings.Join(remarks, "; ")
		}
		if _, err := fmt.Fprintln(stdout, name); err != nil {
			return err
		}
	}
	return nil
}

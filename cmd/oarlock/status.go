package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

func newStatus() *cobra.Command {
	var timeout time.Duration
	var asJSON bool
	c := onConfig(&cobra.Command{
		Use:   "status [CONFIG]",
		Short: "Show the state of every server",
		Long: "Asks every server in CONFIG for its state. The NOTE column is empty for a healthy server; otherwise it\n" +
			"describes the problem and what to do. The command works without a majority.\n\n" +
			"If there is no leader, a second table shows each server's last log entry and why the server has not been\n" +
			"elected.\n\n" +
			"The exit status is 1 if any of these is true: no server knows of a leader; two servers report themselves\n" +
			"as leader; a server runs on a store that the others do not recognize.\n\n" + aboutStatusJSON,
	}, func(c *cobra.Command, path string, _ []string) error {
		if err := checkTimes(c); err != nil {
			return err
		}
		conf, err := loadConfig(path)
		if err != nil {
			return err
		}
		return printStatus(conf, timeout, asJSON)
	})
	c.Flags().DurationVar(&timeout, "timeout", 2*time.Second, "how long to wait for each server")
	c.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return c
}

// askAll asks all members of the file, and returns their answers by id.
func askAll(conf *config.Config, timeout time.Duration) []askedMember {
	told := askMembers(conf, conf.ClientAddresses(), timeout)
	var answers []askedMember
	for range conf.Members {
		answers = append(answers, <-told)
	}
	slices.SortFunc(answers, func(a, b askedMember) int { return cmp.Compare(a.id, b.id) })
	return answers
}

func printStatus(conf *config.Config, timeout time.Duration, asJSON bool) error {
	answers := askAll(conf, timeout)
	disputed := disputes(answers)
	if len(disputed) > 0 {
		// A leader that was deposed, and has not heard of it, steps down within that time.
		time.Sleep(conf.Timing.ElectionTimeoutMax)
		answers = askAll(conf, timeout)
		disputed = disputes(answers)
	}
	view := viewStatus(answers, disputed)
	show := func() error {
		if err := view.print(); err != nil || view.led() {
			return err
		}
		return printElections(answers)
	}
	if asJSON {
		show = func() error { return printJSON(view) }
	}
	if err := show(); err != nil {
		return err
	}
	if denied := slices.IndexFunc(answers, func(a askedMember) bool { return errors.Is(a.err, client.ErrDenied) }); denied >= 0 {
		return answers[denied].err
	}
	if !slices.ContainsFunc(answers, func(a askedMember) bool { return a.err == nil }) {
		return fmt.Errorf("no server of %s answers; start them: `oarlock node %s ID`", conf.Path(), conf.Path())
	}
	if !view.led() {
		return fmt.Errorf("no server of %s knows a leader: writes and linearizable reads are unavailable", conf.Path())
	}
	if len(disputed) > 0 {
		return fmt.Errorf("the servers of %s may have diverged into two histories: see the NOTE column for what to do", conf.Path())
	}
	return nil
}

func askStatus(conf *config.Config, m config.Member, timeout time.Duration) (client.Status, error) {
	return askAddress(conf, conf.ClientAddresses()[m.ID], timeout)
}

// probeTimeout is how long a command waits for a server that need not be there.
const probeTimeout = 2 * time.Second

// askAddress asks the one server at an address.
func askAddress(conf *config.Config, address string, timeout time.Duration) (client.Status, error) {
	dial, err := dialer(conf)
	if err != nil {
		return client.Status{}, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	// A client would go on trying. Here one refusal is the answer: nobody is there.
	once := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			end(err)
		}
		return conn, err
	}
	c, err := client.New(client.Options{Servers: []string{address}, Cluster: conf.Cluster, Dial: once, Sessionless: true})
	if err != nil {
		return client.Status{}, err
	}
	defer c.Close() //nolint:errcheck // it has no session to end
	status, err := c.Status(ctx)
	if cause := context.Cause(ctx); err != nil && cause != nil && !errors.Is(cause, context.DeadlineExceeded) {
		err = cause
	}
	return status, err
}

// note says what an operator should know of a group beyond its numbers.
func note(g client.GroupStatus) (notes []string) {
	if g.Fenced != "" {
		notes = append(notes, "stopped: "+g.Fenced)
	}
	switch {
	case !g.Born && len(g.Missing) == 0:
		notes = append(notes, "not a member yet: run `oarlock member add` if its id is new, or `oarlock member replace` "+
			"if the server has lost its disk")
	case !g.Born:
		notes = append(notes, fmt.Sprintf("not bootstrapped yet: start servers %v, and check that all servers reach each other", g.Missing))
	}
	if g.Refusal != "" {
		notes = append(notes, g.Refusal)
	}
	if g.NoSnapshot != "" {
		notes = append(notes, "waits for the leader's snapshot: "+g.NoSnapshot)
	}
	if g.StorageHung {
		notes = append(notes, "its disk does not respond")
	}
	if g.Transferring {
		notes = append(notes, "transferring leadership")
	}
	if g.Membership.Membership.Changing() && g.Role == raft.RoleLeader.String() {
		notes = append(notes, "changing the membership: "+stageOf(g.Membership.Membership))
	}
	if g.Born && g.Fenced == "" && g.Leader == 0 && !g.Removed {
		notes = append(notes, "knows no leader")
	}
	return notes
}

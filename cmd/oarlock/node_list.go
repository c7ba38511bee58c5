package main

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

const listHelp = "With --members, the server needs no CONFIG and no `oarlock init`. Pass the same flags at every start, and the\n" +
	"same list and cluster name to every server:\n\n" +
	"  oarlock node 1 --cluster shop --data data/1 --members 1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503\n\n" +
	"A server with a store restarts. A server with an empty directory joins the cluster of the others. If all\n" +
	"servers answer and are empty, they create the cluster: by themselves on loopback, and otherwise after\n" +
	"`oarlock bootstrap`. Each server then writes a CONFIG for the other commands: cluster.toml in its data\n" +
	"directory. Do not edit it: put TLS, rights and other settings into a file of your own, and pass that with\n" +
	"--settings. See docs/operate/running.md."

// listFlags are the flags with which `oarlock node` starts from a list of members.
type listFlags struct {
	flags    *pflag.FlagSet
	options  launch.Options
	members  string
	until    string
	lost     string
	settings []string
}

// withListFlags lets a command start a server from a list of members instead of a configuration file.
func withListFlags(c *cobra.Command, witness *bool) *cobra.Command {
	l := &listFlags{flags: pflag.NewFlagSet("list", pflag.ContinueOnError)}
	f, o := l.flags, &l.options
	f.StringVar(&l.members, "members", "", "all servers, this one included, as ID@HOST:PORT,…; replaces CONFIG")
	f.StringVar(&o.Cluster, "cluster", "", "unique name of the cluster (required with --members)")
	f.StringVar(&o.Dir, "data", "", "data directory of this server (required with --members)")
	f.StringVar(&o.Listen, "listen", "", "address to listen on, if it differs from the one in --members")
	f.BoolVar(&o.Insecure, "insecure", false, "accept connections from other machines without TLS (with --members)")
	f.BoolVar(&o.NoBootstrap, "no-bootstrap", false, "never create or restore a cluster (with --members)")
	f.StringVar(&l.lost, "replace-disk", "", "replace the lost `STORE`, whose id a start without this flag prints (with --members)")
	f.StringVar(&o.InitialBackup, "from-backup", "", "backup or archive that a new cluster starts from (with --members)")
	f.StringArrayVar(&l.settings, "set", nil, "set a key of the configuration file, as KEY=VALUE; repeatable (with --members)")
	f.StringVar(&l.until, "until", "", "with --from-backup: "+untilHelp)
	f.StringVar(&o.SettingsFile, "settings", "", "settings file, whose keys win over these flags (with --members)")
	refuseRepeats(f.Lookup("members"))
	c.Flags().AddFlagSet(f)
	fromFile := c.RunE
	c.RunE = func(c *cobra.Command, given []string) error {
		if f.Changed("members") {
			return l.run(c, given, *witness)
		}
		var stray error
		f.VisitAll(func(flag *pflag.Flag) {
			if flag.Changed {
				stray = fmt.Errorf("--%s needs --members; a server that starts from CONFIG takes its settings from that file", flag.Name)
			}
		})
		if stray != nil {
			return withCode(exitUsage, stray)
		}
		return fromFile(c, given)
	}
	return c
}

// parse completes l.options from the command line, and returns the members.
func (l *listFlags) parse(c *cobra.Command, given []string) ([]raft.Member, error) {
	o := &l.options
	switch {
	case len(given) == 0:
		return nil, errors.New("ID is missing; usage: oarlock node ID --members LIST --cluster NAME --data DIR")
	case len(given) > 1 || c.Flags().Changed("config") || c.Flags().Changed("init"):
		return nil, errors.New("--members replaces CONFIG and --init; pass only the server's ID")
	case slices.ContainsFunc([]string{"tls-certificate", "tls-key", "tls-authorities"}, c.Flags().Changed):
		return nil, errors.New("the flags --tls-… are for clients; give a server its files with --set tls.certificate=FILE, " +
			"--set tls.key=FILE and --set tls.authorities=FILE, or with [tls] in the file of --settings")
	case o.Cluster == "" && o.SettingsFile == "" || o.Dir == "":
		return nil, errors.New("--members needs --cluster NAME and --data DIR")
	case l.until != "" && o.InitialBackup == "":
		return nil, errors.New("--until needs --from-backup; in a settings file, set start.until")
	}
	until, err := parseUntil(l.until)
	if err != nil {
		return nil, err
	}
	o.Until = archive.Point{Index: until.Until, Time: until.UntilTime}
	o.UntilText = l.until
	if o.ReplaceDisk = l.lost != ""; o.ReplaceDisk {
		if o.LostStore, err = raft.ParseStoreID(l.lost); err != nil || o.LostStore.IsZero() {
			return nil, fmt.Errorf("--replace-disk: %q is not the id of a store; a start without this flag prints the id of the lost one", l.lost)
		}
	}
	members, err := launch.ParseMembers(l.members)
	if err != nil {
		return nil, fmt.Errorf("--members: %w", err)
	}
	id, err := strconv.ParseUint(given[0], 10, 64)
	o.ID = raft.ServerID(id)
	if err != nil || !slices.ContainsFunc(members, func(m raft.Member) bool { return m.ID == o.ID }) {
		return nil, fmt.Errorf("ID %q is not an id in --members; the list must include this server", given[0])
	}
	o.Settings = make(map[string]string)
	for _, setting := range l.settings {
		key, value, found := strings.Cut(setting, "=")
		if !found {
			return nil, fmt.Errorf("--set %q is not KEY=VALUE", setting)
		}
		o.Settings[key] = value
	}
	return members, nil
}

// run runs the server until a signal arrives or it stops by itself.
func (l *listFlags) run(c *cobra.Command, given []string, witness bool) error {
	survivePipeErrors()
	members, err := l.parse(c, given)
	if err != nil {
		return withCode(exitUsage, err)
	}
	o, err := l.options.ReadSettingsFile()
	if err != nil {
		return withCode(exitServerConfig, err)
	}
	if o.Cluster == "" {
		return withCode(exitUsage, errors.New("--members needs --cluster NAME, or cluster.name in the settings file"))
	}
	conf, err := launch.ConfigOfRun(o, members...)
	if err != nil {
		return withCode(exitServerConfig, flagNamesError{err})
	}
	if err := requireClientAddress(conf); err != nil {
		return err
	}
	m, err := conf.Member(o.ID)
	if err != nil {
		return err
	}
	ctx, stop := signalContext(c.Context())
	defer stop()
	dir := datadir.Dir(o.Dir)
	p := process{conf: conf, members: []config.Member{m}, witness: witness}
	p.reload = func() (*config.Config, error) {
		if l.options.SettingsFile == "" {
			return config.Load(dir.ClusterFile())
		}
		return launch.ConfigOfRun(l.options, members...)
	}
	p.open = func(_ config.Member, options node.Options) (*node.Node, error) {
		o.Node = options
		o.Node.Started = func(s *server.Server) {
			if stored, _ := dir.HasStore(); stored { // A waiting server has no data yet. It reports a read error itself.
				options.Started(s)
			}
		}
		return launch.Run(ctx, o, members...)
	}
	if err := service.Serve(conf, p.members, func() error { return p.run(ctx) }); err != nil {
		return listError(err)
	}
	return nil
}

// listError prepares the error of a start from a list for the user. If the server needs its disk or another backup, the
// exit status tells a supervisor not to restart it.
func listError(err error) error {
	if exitStatus("", err) == exitFailed {
		for _, permanent := range []error{node.ErrMemberExists, node.ErrNotRestored, fs.ErrNotExist, backup.ErrFormat, backup.ErrDamaged, backup.ErrVersion} {
			if errors.Is(err, permanent) {
				return withCode(exitServerConfig, flagNamesError{err})
			}
		}
	}
	return flagNamesError{err}
}

// flagNamesError names the command's flags where an error of the library names its options.
type flagNamesError struct{ error }

func (e flagNamesError) Unwrap() error { return e.error }

func (e flagNamesError) Error() string {
	return strings.NewReplacer(
		"Options.SettingsFile", "--settings", // This must precede its prefix.
		"Options.Cluster", "--cluster", "Options.Dir", "--data", "Options.Settings", "--set", "Options.ReplaceDisk", "--replace-disk STORE",
		"Options.NoBootstrap", "--no-bootstrap", "Options.InitialBackup", "--from-backup",
	).Replace(replaceAdvice.ReplaceAllString(e.error.Error(), `--replace-disk $2, or $1`))
}

// replaceAdvice matches the library's advice for a lost store, and that store's id.
var replaceAdvice = regexp.MustCompile(`Options\.ReplaceDisk, or (replace_store = "([^"]+)")`)

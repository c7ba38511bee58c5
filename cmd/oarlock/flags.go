package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/text/units"
)

// flagsFromEnvironment are the flags of the root command that take their default from an environment variable.
var flagsFromEnvironment = []string{"config", "tls-certificate", "tls-key", "tls-authorities"}

func variableOf(flag string) string {
	return "OARLOCK_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// addGlobalFlags adds the flags that say how to reach the cluster.
func addGlobalFlags(root *cobra.Command) {
	root.PersistentFlags().StringP("config", "c", defaultConfig, "a server's HOST:PORT, a data directory, or the cluster's configuration file")
	addTLSFlags(root)
	for _, name := range flagsFromEnvironment {
		flag := root.PersistentFlags().Lookup(name)
		flag.Usage += "; also $" + variableOf(name)
		flag.DefValue = cmp.Or(os.Getenv(variableOf(name)), flag.DefValue)
		_ = flag.Value.Set(flag.DefValue) // any text is valid
	}
}

// configFlag returns the CONFIG of a command that was given no such argument.
func configFlag(c *cobra.Command) string {
	_, err := os.Lstat(defaultConfig)
	if offersServers(c) && os.Getenv(variableOf("config")) == "" && errors.Is(err, os.ErrNotExist) {
		return os.Getenv(serversVariable)
	}
	return c.Flag("config").Value.String()
}

// offersServers reports whether the environment has addresses that the command would use if it found no file.
func offersServers(c *cobra.Command) bool {
	return os.Getenv(serversVariable) != "" && !c.Flag("config").Changed && !needsFile(c)
}

// refuseTwoDefaults fails if the command line names no cluster, and path hides a default that names another one. A shell
// may still have a variable from work on another cluster, or be in that cluster's directory.
func refuseTwoDefaults(c *cobra.Command, path string) error {
	isArgument := c.Flags().Arg(0) == path && (strings.Contains(c.Use, "[CONFIG]") || c.Name() == "recover") // A key is no CONFIG.
	if c.Flag("config").Changed || isArgument {
		return nil
	}
	refuse := func(used, hidden string) error {
		return withCode(exitUsage, fmt.Errorf("%s and %s do not name the same cluster, and nothing was changed; "+
			"pass -c with the one that you mean, or unset the variable", used, hidden))
	}
	name, servers := "./"+defaultConfig, os.Getenv(serversVariable)
	isFromVariable := path == os.Getenv(variableOf("config"))
	if isFromVariable {
		name = fmt.Sprintf("$%s (%s)", variableOf("config"), path)
	}
	hidesServers := offersServers(c) && path != servers
	hidesFile := isFromVariable && isRegular(defaultConfig)
	isPipe := isFile(path) && !isRegular(path) // It can be read only once.
	if !hidesServers && !hidesFile || isPipe {
		return nil
	}
	used := clusterNamedBy(path) // If that is nil, the command reports the error itself, unless it creates the file.
	if hidesServers && used != nil && !isSameCluster(used, clusterNamedBy(servers)) {
		return refuse(name, fmt.Sprintf("$%s (%s)", serversVariable, servers))
	}
	if !hidesFile {
		return nil
	}
	if hidden := clusterNamedBy(defaultConfig); hidden != nil && !isSameCluster(hidden, used) {
		return refuse(name, "./"+defaultConfig)
	}
	return nil
}

// clusterNamedBy returns what a CONFIG shows without asking a server, or nil if no command could use it.
func clusterNamedBy(path string) *config.Config {
	addresses := addressesIn(path)
	if addresses == nil {
		conf, err := config.Load(configFileOf(path))
		if err != nil {
			return nil
		}
		return conf
	}
	conf := new(config.Config)
	for _, address := range addresses {
		conf.Members = append(conf.Members, config.Member{Address: address})
	}
	return conf
}

// isSameCluster also compares addresses, because a restored copy can have the id of its original, and a new pod has none.
// b may be nil.
func isSameCluster(a, b *config.Config) bool {
	if b == nil || a.Cluster != b.Cluster && !a.Cluster.IsZero() && !b.Cluster.IsZero() {
		return false
	}
	isInB := func(address string) bool {
		return address != "" && slices.ContainsFunc(b.Members, func(m config.Member) bool { return m.Address == address || m.ClientAddress == address })
	}
	return slices.ContainsFunc(a.Members, func(m config.Member) bool { return isInB(m.Address) || isInB(m.ClientAddress) })
}

// refuseSecondConfig fails if --config names another file than the argument CONFIG.
func refuseSecondConfig(c *cobra.Command, path string) error {
	if c.Flag("config").Changed && path != configFlag(c) {
		return withCode(exitUsage, fmt.Errorf("unexpected argument %q: --config already names the configuration file", path))
	}
	return nil
}

// withDays is the value of a duration flag that also accepts what the configuration file does, such as 7d.
type withDays struct{ pflag.Value }

// Set implements pflag.Value.
func (v withDays) Set(text string) error {
	d, err := units.ParseDuration(text)
	if errors.Is(err, units.ErrTooLarge) {
		return err
	}
	if err == nil { // Otherwise the flag decides, because it may accept more, such as 0 without a unit.
		text = d.String()
	}
	return v.Value.Set(text)
}

// acceptDays extends all duration flags of a command and its subcommands.
func acceptDays(c *cobra.Command) {
	for _, flags := range []*pflag.FlagSet{c.Flags(), c.PersistentFlags()} {
		flags.VisitAll(func(flag *pflag.Flag) {
			if flag.Value.Type() != "duration" {
				return
			}
			flag.Value = (withDays{flag.Value})
			if flag.DefValue == "0s" {
				flag.DefValue = "" // the help would otherwise show this default
			}
		})
	}
	for _, sub := range c.Commands() {
		acceptDays(sub)
	}
}

// withTimeout adds --timeout to a command that waits without a limit by default.
func withTimeout(c *cobra.Command) *cobra.Command {
	var timeout time.Duration
	c.Flags().DurationVar(&timeout, "timeout", 0, "stop waiting for servers or an archive after this long (default: no limit)")
	run := c.RunE
	c.RunE = func(c *cobra.Command, given []string) error {
		if c.Flags().Changed("timeout") {
			ctx, cancel := context.WithTimeout(c.Context(), timeout)
			defer cancel()
			c.SetContext(ctx)
		}
		return run(c, given)
	}
	return c
}

// dryRunOutcome is the last line of a command with --dry-run.
const dryRunOutcome = "dry run: nothing was changed"

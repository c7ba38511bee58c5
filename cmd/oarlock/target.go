package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/raft"
)

// serversVariable has the addresses for a command that finds no configuration file.
const serversVariable = "OARLOCK_SERVERS"

// needsFile reports whether a command works on a data directory, which it cannot find from an address.
func needsFile(c *cobra.Command) bool {
	return slices.Contains([]string{"init", "join", "node", "cluster", "repair"}, c.Name())
}

// addressesIn returns the addresses in a CONFIG such as HOST:PORT,HOST:PORT or a list of members. It returns nil for a path.
func addressesIn(path string) []string {
	if _, err := os.Lstat(path); err == nil {
		return nil
	}
	return splitAddresses(path)
}

// splitAddresses is addressesIn, even if a file has that name.
func splitAddresses(path string) (addresses []string) {
	if strings.ContainsAny(path, `/\`) {
		return nil
	}
	for item := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		address := serverWord.ReplaceAllString(item, "")
		if config.CheckAddress(address) != nil {
			return nil
		}
		addresses = append(addresses, address)
	}
	return addresses
}

// configFileOf returns the configuration file in a data directory. It returns any other path unchanged.
func configFileOf(path string) string {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return datadir.Dir(path).ClusterFile()
	}
	return path
}

// isGenerated reports whether a server that starts from a list has written this file, or the one in this data directory.
// The result only selects advice, so a file that cannot be read counts as the operator's.
func isGenerated(path string) bool {
	file := configFileOf(path)
	if !isRegular(file) { // A pipe can be read only once.
		return false
	}
	text, _ := smallfile.Read(file, 1<<20)
	return strings.Contains(string(text), "The server writes this file at every start")
}

// target is the cluster that a command talks to.
type target struct {
	path    string        // CONFIG: a file, a data directory or addresses
	timeout time.Duration // limits the search for the servers; with 0, only the context does
	// observes is set by a command that only looks. It asks once, and also sees the servers that have another history.
	observes bool
	// redirects is set by a command that asks no particular server. Its client follows the leader by itself.
	redirects bool
	// exit is the command's exit status for a cluster that gives no result, if that is not exitFailed.
	exit int
	// server is the only server that the command uses, or 0.
	server raft.ServerID
	// onClash, if set, gets the error for two given servers with one id. The command then continues with one of them.
	onClash func(error)
	// pool, if set, keeps the connections for the rest of the command.
	pool *remote.Pool
}

// inspect is like inspectCluster, but uses the pool.
func (t target) inspect(conf *config.Config) inspect.Cluster {
	cluster := inspectCluster(conf)
	cluster.Dialer.Dial = t.pool.Over(cluster.Dialer.Dial)
	return cluster
}

// load returns a configuration with the servers' current client addresses.
func (t target) load(ctx context.Context) (*config.Config, error) {
	conf, _, err := t.loadWithOriginal(ctx)
	return conf, err
}

// loadWithOriginal also returns the members as they are written, if CONFIG is a file.
func (t target) loadWithOriginal(ctx context.Context) (conf *config.Config, written []config.Member, err error) {
	if addresses := addressesIn(t.path); addresses != nil {
		conf, err = t.loadFromServers(ctx, addresses)
		return conf, nil, err
	}
	conf, err = loadConfig(t.path)
	if err != nil || t.redirects && t.observes {
		return conf, nil, err
	}
	cluster := t.inspect(conf)
	cluster.Limit = t.timeout
	if t.redirects {
		// The client finds moved servers by itself, but a redirect would also lead it from a copy to the originals.
		listed := slices.Clone(conf.Members)
		err = t.followFile(ctx, cluster)
		conf.Members = listed
		return conf, nil, err
	}
	if conf.Path() == t.path {
		written = slices.Clone(conf.Members)
		return conf, written, t.followFile(ctx, cluster)
	}
	// A data directory stands for its cluster, whose members may have changed since the file was written.
	stores, _ := datadir.Dir(t.path).StoreIDs() // A user who may not read them gets all servers in the file.
	found, err := cluster.Discover(ctx, slices.Sorted(maps.Values(conf.ClientAddresses())), stores...)
	if err != nil {
		return conf, nil, nil // The command waits for the servers in the file, or reports why they do not answer.
	}
	return conf, nil, t.takeMembers(conf, found)
}

// preferCommonestHistory keeps the client of a command that redirects away from another cluster at one of a file's
// addresses. For addresses on the command line, load has already compared the histories. timeout may be 0.
func preferCommonestHistory(conf *config.Config, c *client.Client, timeout time.Duration) {
	if addressesIn(conf.Path()) != nil {
		return
	}
	admin.Of(c).Servers().Dialer.History.PreferCommonest(cmp.Or(min(timeout/4, time.Second), time.Second))
}

// followFile follows the servers of a file that have moved. It fails if that leads from a copy to the originals.
func (t target) followFile(ctx context.Context, cluster inspect.Cluster) error {
	written := slices.Sorted(maps.Values(cluster.Config.ClientAddresses()))
	if differs := cluster.Follow(ctx, false); !differs || t.observes {
		return nil
	}
	// If no server answers any more, the command waits for them or reports why.
	if found, silence := cluster.Discover(ctx, written); silence == nil {
		if err := found.CheckTwins(); err != nil {
			return withCode(cmp.Or(t.exit, exitFailed), err)
		}
	}
	return nil
}

func (t target) loadFromServers(ctx context.Context, addresses []string) (*config.Config, error) {
	// Only Parse sets the path, which suggested commands show. It needs a cluster and a member, which are replaced below.
	conf, err := config.Parse(strings.Join(addresses, ","), []byte(placeholderConfig))
	if err != nil {
		return nil, err
	}
	conf.Cluster, conf.Members = raft.ClusterID{}, nil
	conf.UseNetwork(new(node.TCP))
	if _, err := newDialer(conf); err != nil {
		return nil, err
	}
	found, err := t.awaitServers(ctx, t.inspect(conf), addresses)
	if err != nil {
		return nil, withCode(cmp.Or(t.exit, exitFailed), err)
	}
	source := found.Source()
	conf.Cluster = source.Cluster
	for key, value := range source.Settings {
		// Skip the keys of later releases. Skip defaults too, because a retention that is set overrides that of an archive.
		if own, unknown := conf.Value(key); unknown == nil && own != value && node.IsSharedSetting(key) {
			if err := conf.Set(key, value); err != nil {
				return nil, withCode(cmp.Or(t.exit, exitFailed), err)
			}
		}
	}
	return conf, t.takeMembers(conf, found)
}

const placeholderConfig = `[cluster]
id = "00000000-0000-0000-0000-000000000001"
[[member]]
id = 1
address = "localhost:1"
data = "."
`

// awaitServers repeats the discovery until a server answers, because it may have been started a moment ago.
func (t target) awaitServers(ctx context.Context, cluster inspect.Cluster, addresses []string) (*inspect.Discovery, error) {
	const pause = 100 * time.Millisecond
	cluster.Limit, cluster.AwaitsLookups = t.timeout, t.timeout == 0
	for began, reported := time.Now(), false; ; {
		found, err := cluster.Discover(ctx, addresses)
		if !errors.Is(err, inspect.ErrNoAnswer) || t.observes || !clock.Sleep(ctx, pause) || t.timeout != 0 && time.Since(began) >= t.timeout {
			return found, err
		}
		if !reported && time.Since(began) > probeTimeout {
			fmt.Fprintf(stderr, "waiting: %v\n", err)
			reported = true
		}
	}
}

// takeMembers replaces the members of conf with those that were found.
func (t target) takeMembers(conf *config.Config, found *inspect.Discovery) (err error) {
	if err := found.CheckGiven(t.server); err != nil {
		if t.onClash == nil {
			return withCode(cmp.Or(t.exit, exitFailed), err)
		}
		t.onClash(err)
	}
	members := found.Members()
	if !t.observes {
		if members, err = found.OwnMembers(); err != nil {
			return withCode(cmp.Or(t.exit, exitFailed), err)
		}
	}
	for i, m := range members {
		if listed, err := conf.Member(m.ID); err == nil {
			members[i].Data = listed.Data
		}
		if conf.TLS.Enabled() {
			members[i].ClientAddress = cmp.Or(m.ClientAddress, m.Address)
		}
	}
	conf.Members = members
	return nil
}

// loadConfig reads a configuration file, or the one in a data directory.
func loadConfig(path string) (*config.Config, error) {
	file := configFileOf(path)
	c, err := config.Load(file)
	switch {
	case err == nil:
		c.UseNetwork(new(node.TCP)) // All connections of the command share their lookups of host names.
	case !errors.Is(err, os.ErrNotExist):
	case addressesIn(path) != nil:
		err = fmt.Errorf("%w; this command needs the server's data directory or configuration file, not an address", err)
	case path != "" && path == os.Getenv(serversVariable):
		err = fmt.Errorf("$%s is %q; set it to HOST:PORT, or to several addresses with commas between them", serversVariable, path)
	case isStrayVerb(path):
		err = fmt.Errorf("%q is neither a subcommand nor a configuration file; --help shows the usage: %w", path, err)
	case file == path && !strings.ContainsAny(path, `./\`):
		err = fmt.Errorf("%w; %q was read as the cluster's configuration file; --help shows the usage", err, path)
	default:
		err = fmt.Errorf("%w; specify the cluster's configuration file, or ask a running server with -c HOST:PORT. "+
			"A server that starts from a list has no file while it waits for the others", err)
	}
	return c, withCode(exitUsage, err)
}

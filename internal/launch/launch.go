package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Open starts a member of a configuration from its existing store, with the configuration unchanged.
func Open(c *config.Config, id raft.ServerID, o node.Options) (*node.Node, error) {
	return Options{ID: id, Node: o}.start(c)
}

// StartFromBase is like Open with the configuration o.Base. It ignores the fields of o that would override a setting.
func StartFromBase(o Options) (*node.Node, error) { return o.start(o.Base) }

// Start starts a server from its existing store.
func Start(o Options) (_ *node.Node, err error) {
	defer func() { err = o.dir().ExplainDenial(err) }()
	if err := o.validate(false); err != nil {
		return nil, err
	}
	c, err := o.loadConfig()
	if err != nil {
		return nil, err
	}
	return o.start(c)
}

func (o Options) start(c *config.Config, addresses ...string) (_ *node.Node, err error) {
	defer func() { err = o.dir().ExplainDenial(err) }()
	spec, err := o.spec(c)
	if err != nil {
		return nil, err
	}
	if c.Pod != (config.Pod{}) && spec.Pod == nil {
		return nil, spec.Invalid("pod", "this pod runs server %d, not server %d: pass the id 0", c.Members[0].ID, o.ID)
	}
	o.Node.ReuseMachine = o.ReuseMachine
	profile, err := o.profile(c, spec.Self.ID)
	if err != nil {
		return nil, err
	}
	o.Node.Profile = &profile
	if o.Prepare != nil {
		o.Prepare(c, &o.Node)
	}
	if o.list != nil {
		return o.startListed(c, spec)
	}
	n, err := node.Start(spec, o.Node, addresses...)
	if err == nil && c.Log.Kind != config.LogMemory {
		n.Server().SetProblem("profile", o.saveProfile(profile)) // Only report a failure, so that a server with a full disk can still start.
		n.Server().SetProblem("saved insecure", o.forgetInsecure(spec))
	}
	return n, err
}

// Create formats and starts an initial member of a new cluster. After a failure, Create can be repeated, unless the store
// is already complete. In that case the error says to call Start.
func Create(o Options, members ...raft.Member) (_ *node.Node, err error) {
	defer func() { err = o.dir().ExplainDenial(err) }()
	o.pinDir()
	if err := errors.Join(o.validate(true), o.checkInitialMembers(members)); err != nil {
		return nil, err
	}
	c, err := o.newConfig(members, true)
	if err != nil {
		return nil, err
	}
	if err := o.formatOnce(c, func() error { return o.formatInitialMember(c) }); err != nil {
		return nil, err
	}
	n, err := o.start(c)
	if err != nil && c.Log.Kind != config.LogMemory {
		return nil, fmt.Errorf("%w; the store was created, so call Start once the cause is removed", err)
	}
	return n, err
}

func (o Options) formatInitialMember(c *config.Config) error {
	if formatted, err := o.dir().HasStore(); err != nil {
		return err
	} else if formatted {
		return fmt.Errorf("%w: %s: call Start to use the existing store", persistentlog.ErrFormatted, filepath.Clean(o.Dir))
	}
	spec, err := o.spec(c)
	if err != nil {
		return err
	}
	if err := cmp.Or(node.CheckWitness(spec, o.Node), node.RefuseFirstWitness(spec, o.Node)); err != nil {
		return err
	}
	if err := node.RefuseRunningCluster(context.Background(), spec, nil); errors.Is(err, node.ErrClusterExists) {
		return fmt.Errorf("oarlock: %w; mount this server's disk, or, if the disk is lost, call Join with Options.ReplaceDisk", err)
	} else if err != nil {
		return err
	}
	if err := node.CheckFormat(spec); err != nil { // The file may belong to a store whose log is not mounted.
		return err
	}
	if spec.NameRefusal != nil {
		return fmt.Errorf("oarlock: %w", spec.NameRefusal)
	}
	// Save the configuration file before formatting: both Create and Start would refuse a store without that file.
	if err := o.saveConfig(c); err != nil {
		return err
	}
	return c.Format(o.ID)
}

// Restore creates the first server of a new cluster from a backup file, and starts it.
func Restore(o Options, file string) (_ *node.Node, err error) {
	defer func() { err = o.dir().ExplainDenial(err) }()
	if o.Node.Witness {
		return nil, errors.New("oarlock: a witness cannot restore a backup; restore it on a server that runs the application")
	}
	o.pinDir()
	if err := o.validate(true); err != nil {
		return nil, err
	}
	c, err := o.newConfig(nil, true)
	if err != nil {
		return nil, err
	}
	if err := o.refuseFormerState(c); err != nil {
		return nil, err
	}
	err = o.formatOnce(c, func() error {
		_, err := c.RestoreFile(o.ID, file, config.RestoreOptions{File: o.dir().ClusterFile()})
		return err
	})
	if err != nil {
		return nil, err
	}
	n, err := o.start(c)
	if err != nil {
		return nil, fmt.Errorf("%w; the store was restored, so call Start once the cause is removed", err)
	}
	return n, nil
}

// refuseFormerState keeps a restore from overwriting a database that the node opens, and that has lost its log. The
// configuration cannot check that, because it does not know the program.
func (o Options) refuseFormerState(c *config.Config) error {
	if o.Node.OpenMachine == nil {
		return nil
	}
	if formatted, err := o.dir().HasStore(); err != nil || formatted {
		return err
	}
	spec, err := o.spec(c)
	if err != nil {
		return err
	}
	return node.RefuseFormerState(spec)
}

// Join starts a server, formatting its store if necessary, and waits until the server is a member of the cluster. The
// addresses are client addresses of the cluster's servers.
func Join(ctx context.Context, o Options, addresses ...string) (_ *node.Node, err error) {
	defer func() { err = o.dir().ExplainDenial(err) }()
	if o.inPod() {
		return joinAsPod(ctx, o)
	}
	o.pinDir()
	if err := o.validate(true); err != nil {
		return nil, err
	}
	if err := o.discardUnusedStore(ctx, addresses); err != nil {
		return nil, err
	}
	formatted, err := o.dir().HasStore()
	if err != nil {
		return nil, err
	}
	var c *config.Config
	if formatted {
		c, err = o.loadConfig()
	} else {
		c, err = o.formatForJoin(ctx, addresses)
	}
	if err != nil {
		return nil, err
	}
	n, err := o.start(c, addresses...)
	if err != nil {
		return nil, err
	}
	if err := n.Join(ctx, addresses, o.ReplaceDisk); err != nil {
		return nil, errors.Join(fmt.Errorf("oarlock: join: %w", err), n.Close())
	}
	return n, nil
}

// discardUnusedStore lets Join with ReplaceDisk follow a Create that has turned out to be too late.
func (o Options) discardUnusedStore(ctx context.Context, addresses []string) error {
	if err := o.dir().ResumeDiscard(); err != nil || !o.ReplaceDisk {
		return err
	}
	if formatted, err := o.dir().HasStore(); !formatted {
		return err
	}
	c, err := o.loadConfig()
	if err != nil {
		return err
	}
	spec, err := o.spec(c)
	if err != nil {
		return err
	}
	return node.DiscardUnusedStore(ctx, spec, addresses)
}

// joinAsPod is like Start, but ctx can end the wait for a cluster, and it returns only when the server is a member.
func joinAsPod(ctx context.Context, o Options) (*node.Node, error) {
	o.Node.Context = ctx
	n, err := Start(o)
	if err != nil {
		return nil, err
	}
	if err := n.WaitJoined(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("oarlock: join: %w", err), n.Close())
	}
	return n, nil
}

// formatForJoin asks the cluster for its members, and creates the configuration and the store of a new member.
func (o Options) formatForJoin(ctx context.Context, addresses []string) (*config.Config, error) {
	alone, err := o.newConfig(nil, false)
	if err != nil {
		return nil, err
	}
	spec, err := o.spec(alone)
	if err != nil {
		return nil, err
	}
	if err := node.CheckWitness(spec, o.Node); err != nil {
		return nil, err
	}
	others, err := node.FetchMembers(ctx, spec, addresses, o.ReplaceDisk)
	if err != nil {
		return nil, err
	}
	if err := node.RefuseFormerState(spec); err != nil {
		return nil, err
	}
	c, err := o.newConfig(others, false)
	if err != nil {
		return nil, err
	}
	if err := o.saveConfig(c); err != nil {
		return nil, err
	}
	return c, c.FormatJoining(o.ID)
}

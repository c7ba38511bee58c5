package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/server"
)

// leaveOutInitAdvice is the advice for a user who passes --init although the store exists.
const leaveOutInitAdvice = "nothing was changed; leave out --init to start the server on the existing store"

func newNode() *cobra.Command {
	var format, witness bool
	c := withConfigArg(&cobra.Command{
		Use:   "node [CONFIG] ID",
		Short: "Run one server of the key-value store",
		Long: "Runs server ID of the key-value store until SIGINT or SIGTERM. To replicate your own state machine, run\n" +
			"your application on every server instead of this command.\n\n" + listHelp + "\n\n" +
			"With --witness, the server votes and stores the log, but executes nothing, so it fits a cluster of any\n" +
			"application. Pass the flag at every start. See docs/operate/members.md#two-sites.\n\n" +
			"If CONFIG has a [pod] table, pass the ID 0: the server takes its id from the name of the pod.\n\n" +
			"On SIGHUP, the server immediately checks whether its TLS files have been renewed. The signal is\n" +
			"optional: the server also detects renewed files by itself.\n\n" +
			"Exit status 3: the store or the state machine failed; read the server's log output before you restart\n" +
			"the server.\n" +
			"Exit status 64: the command line is wrong.\n" +
			"Exit status 78: the configuration, a certificate or the data directory cannot be used.",
	}, func(c *cobra.Command, path string, rest []string) error {
		survivePipeErrors()
		conf, err := loadServerConfig(path)
		if err != nil {
			return err
		}
		m, err := parseMember(conf, rest[0])
		if err != nil {
			return err
		}
		return serveMembers(c.Context(), conf, []config.Member{m}, format, witness)
	})
	c.Flags().BoolVar(&format, "init", false, "format the data directory first; fails if it already contains a store")
	c.Flags().BoolVar(&witness, "witness", false, "vote and store the log, but run no application")
	return withListFlags(c, &witness)
}

func newCluster() *cobra.Command {
	var format bool
	c := withConfigArg(&cobra.Command{
		Use:   "cluster [CONFIG] N",
		Short: "Run the first N servers in one process, for experiments",
		Long: "Runs the first N servers of CONFIG in this process, each with its own data directory and address. Use it only for\n" +
			"experiments: if the process fails, all its servers fail.",
	}, func(c *cobra.Command, path string, rest []string) error {
		survivePipeErrors()
		conf, err := loadServerConfig(path)
		if err != nil {
			return err
		}
		n, err := strconv.Atoi(rest[0])
		if err != nil || n < 1 || n > len(conf.Members) {
			return withCode(exitUsage, fmt.Errorf("N %q is not a number from 1 to %d, the number of members in %s",
				rest[0], len(conf.Members), path))
		}
		return serveMembers(c.Context(), conf, conf.Members[:n], format, false)
	})
	c.Flags().BoolVar(&format, "init", false, "format the data directories first; fails if any already contains a store")
	return c
}

// formatBeforeStart implements --init: it formats the members' stores, unless the cluster has already run.
func formatBeforeStart(conf *config.Config, members []config.Member) error {
	if err := refuseSecondBootstrap(conf, members, false); err != nil {
		return err
	}
	return formatMembers(conf, members, leaveOutInitAdvice)
}

// serveMembers runs servers until a signal arrives. With format, it formats their data directories first.
func serveMembers(ctx context.Context, conf *config.Config, members []config.Member, format, witness bool) error {
	if format {
		if err := formatBeforeStart(conf, members); err != nil {
			return err
		}
	}
	ctx, stop := signalContext(ctx)
	defer stop()
	return service.Serve(conf, members, func() error { return runMembers(ctx, conf, members, witness) })
}

// signalContext returns a context that is cancelled by SIGINT or SIGTERM. A second signal ends the process at once.
func signalContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx, stop
}

// notifyHangups returns a channel that receives SIGHUP. The signal must not end a server, because it is sent after
// certificates are renewed and when a terminal closes.
func notifyHangups() (hangups chan os.Signal, ignore func()) {
	hangups = make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	return hangups, func() { signal.Stop(hangups) }
}

// process describes the servers that this process runs.
type process struct {
	conf    *config.Config
	members []config.Member
	reload  func() (*config.Config, error) // where SIGHUP gets the log levels; if nil, from the file of conf
	witness bool
	open    func(config.Member, node.Options) (*node.Node, error)
}

// runMembers runs members of a configuration file from their existing stores.
func runMembers(ctx context.Context, conf *config.Config, members []config.Member, witness bool) error {
	open := func(m config.Member, o node.Options) (*node.Node, error) {
		n, err := launch.Open(conf, m.ID, o)
		if errors.Is(err, persistentlog.ErrNotFormatted) {
			return nil, notFormattedError(conf, m)
		}
		return n, err
	}
	return process{conf: conf, members: members, witness: witness, open: open}.run(ctx)
}

// start starts one server of the key-value store, or a witness.
func (p process) start(ctx context.Context, m config.Member, logger *slog.Logger) (_ *node.Node, err error) {
	conf, o := p.conf, node.Options{Witness: p.witness}
	if !p.witness {
		if o, err = storeOptions(conf, m, logger); err != nil {
			return nil, err
		}
	}
	o.Logger, o.AppliesLogging, o.Context = logger, true, ctx
	o.Started = func(s *server.Server) {
		cluster := s.Status().Identity.Cluster // In a pod, conf may lack the cluster id, so ask the server.
		printWithin(stdout, startMessageWait, fmt.Sprintf("server %d of cluster %s at %s, data in %s", m.ID, cluster, m.Address, conf.DataDir(m)))
	}
	n, err := p.open(m, o)
	if err != nil {
		return nil, withCode(exitCodeForOpen(err), fmt.Errorf("server %d: %w", m.ID, err))
	}
	return n, nil
}

// stopError describes why a node has stopped by itself, and selects the exit status.
func stopError(n *node.Node) error {
	err := n.Err()
	if reopen, ok := errors.AsType[*node.ReopenError](err); ok {
		return withCode(exitCodeForOpen(reopen.Err), fmt.Errorf("server %d: %w", n.ID(), reopen.Err))
	}
	if n.Waiting() { // A server that starts from a list could not get its store.
		return withCode(exitCodeForOpen(err), fmt.Errorf("server %d: %w", n.ID(), err))
	}
	return withCode(exitStorage, fmt.Errorf("server %d stopped itself: %w", n.ID(), err))
}

// run runs the servers until ctx is done or one of them stops by itself.
func (p process) run(ctx context.Context) (err error) {
	log, err := openLog(p.conf, stderr)
	if err != nil {
		return err
	}
	if p.reload != nil {
		log.load = p.reload
	}
	config.OwnProcess()
	hangups, ignore := notifyHangups()
	defer ignore()
	var nodes []*node.Node
	defer func() {
		for _, n := range nodes {
			if closeErr := n.Close(); closeErr != nil && err == nil {
				err = fmt.Errorf("closing server %d: %w", n.ID(), closeErr)
			}
		}
	}()
	stopped := make(chan *node.Node, len(p.members))
	for _, m := range p.members {
		n, err := p.start(ctx, m, log.Logger)
		if err != nil && ctx.Err() != nil {
			log.Info("stopped before the server had started", config.ComponentKey, "server", "reason", err)
			return nil
		}
		if err != nil {
			return err
		}
		nodes = append(nodes, n)
		go func() {
			<-n.Done()
			stopped <- n
		}()
	}
	if err := node.NotifyStarted(); err != nil {
		log.Error("the service manager does not know that the server has started", config.ComponentKey, "server", "error", err)
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case n := <-stopped:
			return stopError(n)
		case <-hangups:
			for _, n := range nodes {
				go n.CheckCertificates() // Use a goroutine, because reading the TLS files may hang.
			}
			log.reload()
		}
	}
}

package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// waitReportInterval is how often a waiting server repeats its reason in the log.
const waitReportInterval = time.Minute

// waitError is the reason why a member cannot create or open its store yet. The member keeps running.
type waitError struct {
	reason string
	kind   wire.Kind // of the problem that reports the wait
	cause  error     // the underlying error; may be nil
}

func (e *waitError) Error() string { return e.reason }

// waitReport remembers the last reason for a wait that was reported.
type waitReport struct {
	reason  string
	refused bool // the cause was a refusal, such as that of another secret, which is news after a mere silence
	at      time.Time
}

// isDue reports whether the reason is new or should be repeated. If so, the caller must report it.
func (r *waitReport) isDue(wait *waitError) bool {
	refused := remote.RefusesClient(wait.cause)
	if wait.reason == r.reason && refused == r.refused && time.Since(r.at) <= waitReportInterval {
		return false
	}
	r.reason, r.refused, r.at = wait.reason, refused, time.Now()
	return true
}

// errWaiting is the outcome of a call that needs the store of a waiting server.
var errWaiting = fmt.Errorf("%w: the server has no store yet, and waits for the other servers of its list", wire.ErrNotReady)

// openWaiting opens a server that stands in for a member without a store. It serves the member's ports, and reports its
// list and its status. It writes nothing. It admits no peer and dials none, so it can never count towards a majority.
func (n *Node) openWaiting(ctx context.Context) (*serverRun, error) {
	spec := *n.spec
	spec.waiting, spec.Log.Kind, spec.Archive, spec.Server.Group.Founders = true, LogMemory, nil, nil
	o := Options{Machine: noMachine{}, Logger: n.options.Logger, Profile: n.options.Profile, Kinds: n.options.Kinds, Witness: n.options.Witness}
	o.beforeClients = n.options.beforeClients
	o.Tune = func(options *server.Options) {
		if n.options.Tune != nil {
			n.options.Tune(options)
		}
		options.Group.StateMachine, options.AdmitGroup = noMachine{}, func(group raft.GroupID) error {
			if group != raft.DefaultGroup {
				return errWaiting
			}
			return nil
		}
	}
	s, err := OpenServer(ctx, &spec, o)
	if err != nil {
		return nil, err
	}
	run := newServerRun(s.Server, s, s.Close)
	run.waiting.Store(true)
	return run, nil
}

// openWaitingStore creates the log and the snapshots of a waiting server in memory.
func (s *Server) openWaitingStore() (persistentlog.PersistentLog, *persistentlog.Files, error) {
	dir, err := vfsdir.New(vfs.NewMem(), "snapshots")
	if err != nil {
		return nil, nil, err
	}
	return s.openSnapshots(s.newMemoryLog(), "", dir)
}

func (s *Server) newMemoryLog() persistentlog.PersistentLog {
	identity := persistentlog.Identity{Cluster: s.spec.Cluster, Server: s.spec.Self.ID}
	_, _ = rand.Read(identity.Store[:]) // rand.Read never returns an error.
	return memlog.New(identity)
}

// noMachine is the state machine of a waiting server, which never receives an entry or a snapshot. The program's machine
// must stay unused until there is a store.
type noMachine struct{}

func (noMachine) Apply(statemachine.Entry) []byte          { return nil }
func (noMachine) Query([]byte) ([]byte, error)             { return nil, errWaiting }
func (noMachine) Snapshot() (statemachine.Snapshot, error) { return statemachine.Encoded(nil), nil }
func (noMachine) Restore(io.Reader) error                  { return errors.ErrUnsupported }

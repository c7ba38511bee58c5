package parity

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/sharedport"
)

// counter is the state machine of the Go member program.
type counter struct {
	server oarlock.ServerID
	value  uint64
	active uint64        // the active version
	notYet atomic.Uint64 // how often a query had no answer
	program
	oarlock.Topics
}

// program holds the settings that select one of several programs. Their keys begin with "program.".
type program struct {
	name, formerName string
	version          uint64 // the highest version
}

func (c *counter) Application() (name, version string) { return c.name, "" }
func (c *counter) FormerNames() []string               { return strings.Fields(c.formerName) }
func (c *counter) Versions() (lowest, highest uint64)  { return 1, c.version }
func (c *counter) SetVersion(active uint64)            { c.active = active }
func (c *counter) StateHash() uint64                   { return c.value }

func (c *counter) Migrate(to uint64, _ oarlock.Entry) error {
	if to == 2 {
		c.value *= 100
	}
	return nil
}

func (c *counter) Admit(command []byte) error {
	if string(command) == "13" {
		return errors.New("an unlucky number")
	}
	return nil
}

func (c *counter) Apply(entry oarlock.Entry) []byte {
	if string(entry.Command) == fmt.Sprintf("break %d", c.server) {
		panic("broken on request")
	}
	if bytes.HasPrefix(entry.Command, []byte("skew ")) {
		if string(entry.Command) == fmt.Sprintf("skew %d", c.server) {
			c.value += 1000
		}
		return []byte("0")
	}
	if number, err := strconv.ParseUint(string(entry.Command), 10, 64); err == nil && number > 0 {
		c.value += number
		c.Changed("value")
	}
	return strconv.AppendUint(nil, c.value, 10)
}

func (c *counter) Query(query []byte) ([]byte, error) {
	if len(query) > 0 && c.value < parseNumber(string(query)) {
		c.notYet.Add(1)
		return nil, oarlock.NotYet("value")
	}
	return strconv.AppendUint(nil, c.value, 10), nil
}

func (c *counter) Snapshot() (oarlock.Snapshot, error) {
	return oarlock.Encoded(fmt.Appendf(nil, "%d.%d", c.value, c.active)), nil
}

func (c *counter) Restore(snapshot io.Reader) error {
	text, err := io.ReadAll(snapshot)
	if err != nil {
		return err
	}
	c.value, err = strconv.ParseUint(strings.TrimSuffix(string(text), fmt.Sprint(".", c.active)), 10, 64)
	return err
}

// goMember is the Go member program. The test binary runs it when it starts itself as a member.
type goMember struct {
	options  oarlock.Options
	program  program
	node     *oarlock.Node
	workTerm atomic.Uint64 // the term of the running work, or 0
	workRuns atomic.Uint64
	machine  *counter
	shards   *oarlock.Shards
	tallies  atomic.Int64 // the state machines of shards that are not closed

	watched     func() ([]byte, error) // waits for the outcome of the last `watch`
	feed        feed.Reader
	feedTimeout time.Duration
	items       []feed.Item // what the feed has delivered and `next` has not
}

// runGoMember answers the requests on standard input. README.md describes the arguments and the protocol.
func runGoMember(args []string) error {
	m := &goMember{options: oarlock.Options{
		Cluster: args[0], ID: parseID(args[1]), Dir: args[2], Address: args[3], ClientAddress: args[4],
		Settings: map[string]string{},
	}}
	m.program.name = "counter"
	version, tag, sharedPort := "1", "", ""
	fields := map[string]*string{
		"tls.certificate": &m.options.TLS.Certificate, "tls.key": &m.options.TLS.Key,
		"tls.authorities": &m.options.TLS.Authorities,
		"program.name":    &m.program.name, "program.former_name": &m.program.formerName, "program.version": &version,
		"program.tag": &tag, "program.shared_port": &sharedPort,
	}
	for _, pair := range args[5:] {
		key, value, _ := strings.Cut(pair, "=")
		if field, ok := fields[key]; ok {
			*field = value
		} else {
			m.options.Settings[key] = value
		}
	}
	m.program.version = parseNumber(version)
	if tag != "" {
		m.options.Name, m.options.Tags = "node-"+args[1], map[string]string{"api": tag}
	}
	if sharedPort == "true" {
		if err := m.sharePort(); err != nil {
			return err
		}
	}
	requests := bufio.NewScanner(os.Stdin)
	for requests.Scan() {
		words := strings.Fields(requests.Text())
		answer, err := m.handle(words[0], words[1:])
		answer = "ok " + answer
		if err != nil {
			answer = fmt.Sprintf("error %s %v", errorKind(words[0], err), err)
		}
		fmt.Fprintln(os.Stdout, strings.Join(strings.Fields(answer), " "))
	}
	if m.node == nil {
		return requests.Err()
	}
	return errors.Join(requests.Err(), m.node.Close())
}

// parseNumber panics on invalid input, which only a bug in the test can produce.
func parseNumber(word string) uint64 {
	number, err := strconv.ParseUint(word, 10, 64)
	if err != nil {
		panic(err)
	}
	return number
}

func parseTimeout(word string) time.Duration {
	return time.Duration(parseNumber(word)) * time.Millisecond
}

func parseID(word string) oarlock.ServerID { return oarlock.ServerID(parseNumber(word)) }

func parseMembers(pairs []string) (members []oarlock.Member) {
	for _, pair := range pairs {
		id, address, _ := strings.Cut(pair, "=")
		members = append(members, oarlock.Member{ID: parseID(id), Address: address})
	}
	return members
}

func errorKind(request string, err error) string {
	switch {
	case slices.Contains([]string{"add", "append", "break", "skew", "bump"}, request) && !oarlock.NotApplied(err):
		return "unknown"
	case errors.Is(err, oarlock.ErrRejected):
		return "rejected"
	case errors.Is(err, oarlock.ErrStoreExists):
		return "exists"
	case errors.Is(err, oarlock.ErrNoStore):
		return "nostore"
	case errors.Is(err, context.DeadlineExceeded):
		return "timeout"
	}
	return "failed"
}

func (m *goMember) optionsWithNewMachine() oarlock.Options {
	options := m.options
	m.machine = &counter{server: options.ID, program: m.program}
	options.Machine, options.Kinds = m.machine, map[string]oarlock.Kind{"tally": {New: m.newTally}}
	return options
}

// handle executes one request and returns the words of the answer.
func (m *goMember) handle(request string, args []string) (answer string, err error) {
	switch request {
	case "run":
		m.node, err = oarlock.Run(context.Background(), m.optionsWithNewMachine(), parseMembers(args)...)
	case "create":
		m.node, err = oarlock.Create(m.optionsWithNewMachine(), parseMembers(args)...)
	case "start":
		m.node, err = oarlock.Start(m.optionsWithNewMachine())
	case "restore":
		m.node, err = oarlock.Restore(m.optionsWithNewMachine(), args[0])
	case "export":
		machine := &counter{value: parseNumber(args[1]), program: m.program}
		_, err = oarlock.BackupMachine(context.Background(), args[0], machine, oarlock.MachineBackupOptions{Index: parseNumber(args[2])})
	case "profile":
		return m.profile(parseID(args[0]))
	case "watch":
		m.watch(parseTimeout(args[0]), args[1])
	case "watched":
		result, err := m.watched()
		return string(result), err
	case "notyet":
		answer = fmt.Sprint(m.machine.notYet.Load())
	case "tallies":
		answer = fmt.Sprint(m.tallies.Load())
	case "follow":
		m.follow(parseTimeout(args[0]), parseNumber(args[1]))
	case "next":
		return m.next()
	case "role":
		status := m.node.Status()
		if status.Role != "leader" {
			status.Role = "other"
		}
		answer = fmt.Sprint(status.Role, " ", status.Term)
	case "rules":
		status := m.node.Status()
		answer = fmt.Sprint(status.Version, status.Finalized, status.Held, status.Quarantined)
	case "problems":
		problems := m.node.Status().Problems
		answer = fmt.Sprint(len(problems), " ", strings.Join(problems, "; "))
	case "work":
		// WhileLeader returns only when the node stops, and the request `stopped` reports the reason.
		go func() { _ = m.node.WhileLeader(context.Background(), m.work) }()
	case "working":
		answer = fmt.Sprint(m.workTerm.Load(), m.workRuns.Load())
	case "close":
		err = m.node.Close()
	default:
		ctx, cancel := context.WithTimeout(context.Background(), parseTimeout(args[0]))
		defer cancel()
		return m.handleWithTimeout(ctx, request, args[1:])
	}
	return answer, err
}

// handleWithTimeout executes one of the requests whose first argument is a timeout.
func (m *goMember) handleWithTimeout(ctx context.Context, request string, args []string) (string, error) {
	var result []byte
	var err error
	switch request {
	case "join":
		m.node, err = oarlock.Join(ctx, m.optionsWithNewMachine(), args...)
	case "ready":
		err = m.node.WaitReady(ctx)
	case "stopped":
		return m.waitStopped(ctx)
	case "add":
		result, err = m.node.Propose(ctx, []byte(args[0]))
	case "append":
		result, index, err := m.node.ProposeIndexed(ctx, []byte(args[0]))
		return fmt.Sprintf("%s %d", result, index), err
	case "break", "skew":
		result, err = m.node.Propose(ctx, []byte(request+" "+args[0]))
	case "upgrade":
		return m.upgrade(ctx, oarlock.UpgradeAction(parseNumber(args[0])))
	case "verify":
		return m.verify(ctx)
	case "replace":
		_, err = m.node.ReplaceState(ctx, parseID(args[0]))
	case "release":
		err = m.node.ReleaseQuarantine(ctx, parseID(args[0]))
	case "get":
		result, err = m.node.Query(ctx, nil)
	case "voters":
		return m.voters(ctx)
	case "transfer":
		err = m.node.TransferLeadership(ctx, parseID(args[0]))
	case "remove":
		err = m.node.Remove(ctx, parseID(args[0]))
	case "leave":
		err = m.node.Leave(ctx)
	default:
		return m.handleShards(ctx, request, args)
	}
	return string(result), err
}

func (m *goMember) waitStopped(ctx context.Context) (string, error) {
	select {
	case <-m.node.Done():
	case <-ctx.Done():
		return "", ctx.Err()
	}
	if err := m.node.Err(); !errors.Is(err, oarlock.ErrClosed) {
		return fmt.Sprint("failed ", err), nil
	}
	return "closed", nil
}

func (m *goMember) voters(ctx context.Context) (string, error) {
	committed, err := m.node.Client().Members(ctx)
	var ids []int
	for _, voter := range committed.Membership.Voters {
		ids = append(ids, int(voter.ID))
	}
	slices.Sort(ids)
	return joinIDs(ids), err
}

func (m *goMember) upgrade(ctx context.Context, action oarlock.UpgradeAction) (string, error) {
	status, err := m.node.Upgrade(ctx, action)
	return fmt.Sprint(status.Version, status.Finalized, status.Held, len(status.Blockers)), err
}

func (m *goMember) verify(ctx context.Context) (string, error) {
	result, err := m.node.Verify(ctx)
	switch {
	case result.Agrees():
		return "equal", err
	case len(result.Differences) > 0:
		return "different", err
	}
	return "incomplete", err
}

func (m *goMember) work(ctx context.Context, term uint64) error {
	m.workRuns.Add(1)
	m.workTerm.Store(term)
	<-ctx.Done()
	m.workTerm.Store(0)
	return nil
}

// sharePort listens on the member's address. A connection that is not oarlock's gets its first byte back.
func (m *goMember) sharePort() error {
	port, err := net.Listen("tcp", m.options.Address)
	if err != nil {
		return err
	}
	var own net.Listener
	m.options.Listener, own = sharedport.Split(port)
	go func() {
		for conn, err := own.Accept(); err == nil; conn, err = own.Accept() {
			_, _ = io.CopyN(conn, conn, 1) // The sender notices a failure.
			_ = conn.Close()
		}
	}()
	return nil
}

func (m *goMember) profile(id oarlock.ServerID) (string, error) {
	status := m.node.Status()
	if id = cmp.Or(id, status.Leader); id == 0 {
		return "", errors.New("no leader")
	}
	return fmt.Sprintf("%d %s %s", id, status.Profiles[id].Name, status.Profiles[id].Tags["api"]), nil
}

func (m *goMember) watch(timeout time.Duration, value string) {
	node := m.node
	query := sync.OnceValues(func() ([]byte, error) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		return node.Query(ctx, []byte(value))
	})
	m.watched = query
	go func() { _, _ = query() }() // The request `watched` gets the outcome.
}

func (m *goMember) follow(timeout time.Duration, from uint64) {
	if m.feed != nil {
		m.feed.Close()
	}
	m.feed, m.feedTimeout, m.items = m.node.Client().OpenFeed(from, feed.Options{}), timeout, nil
}

func (m *goMember) next() (answer string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), m.feedTimeout)
	defer cancel()
	for len(m.items) == 0 && err == nil {
		m.items, err = m.feed.Next(ctx)
	}
	var gone *feed.GoneError
	switch {
	case errors.As(err, &gone):
		return fmt.Sprint("gone ", gone.First), nil
	case errors.Is(err, feed.ErrAhead):
		return "ahead", nil
	case err != nil:
		return "", err
	}
	item := m.items[0]
	m.items = m.items[1:]
	return fmt.Sprintf("%d %s", item.Index, item.Command), nil
}

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// groupsCommand is the subcommand that runs one server of the groups benchmark. The server answers one groupsRequest
// after another, until its input ends or it is killed.
const groupsCommand = "groups-server"

const (
	groupsCallers      = 256
	groupsCommandBytes = 128
	groupsCallTimeout  = 2 * time.Second
)

// groupHost is a server of either library. Groups are numbered from 1.
type groupHost interface {
	Open(group uint64) error
	Leads(group uint64) bool
	Write(group uint64, command []byte) error
	Read(group uint64) error
}

// groupsRequest asks for the groups to be opened, written or read. An empty request only asks for the CPU time used.
type groupsRequest struct {
	Open        bool
	Write, Read []uint64      // the groups to write to or read from, with one attempt each
	Load        time.Duration // how long to write to the groups that the server leads
	Inspect     bool          // free unused memory, and count the groups that the server leads
}

type groupsResponse struct {
	Done   []uint64 // the groups whose write or read succeeded
	Writes int64
	Leads  int
	CPU    time.Duration
	Memory int64
}

func runGroupsServer(args []string) error {
	if len(args) != 4 {
		return fmt.Errorf("usage: %s SYSTEM DIR ID GROUPS", groupsCommand)
	}
	id, idErr := strconv.ParseUint(args[2], 10, 64)
	count, countErr := strconv.ParseUint(args[3], 10, 64)
	if err := errors.Join(idErr, countErr); err != nil {
		return err
	}
	host, err := startGroupHost(args[0], args[1], id)
	if err != nil {
		return err
	}
	in, out := json.NewDecoder(bufio.NewReader(os.Stdin)), json.NewEncoder(os.Stdout)
	for {
		var request groupsRequest
		if err := in.Decode(&request); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		response, err := answerGroupsRequest(host, count, &request)
		if err != nil {
			return err
		}
		if err := out.Encode(response); err != nil {
			return err
		}
	}
}

func answerGroupsRequest(host groupHost, count uint64, request *groupsRequest) (r groupsResponse, err error) {
	for g := uint64(1); request.Open && g <= count; g++ {
		if err := host.Open(g); err != nil {
			return r, err
		}
	}
	command := make([]byte, groupsCommandBytes)
	write := func(g uint64) error { return host.Write(g, command) }
	r.Done = append(attemptEach(request.Write, write), attemptEach(request.Read, host.Read)...)
	var led []uint64
	for g := uint64(1); (request.Load > 0 || request.Inspect) && g <= count; g++ {
		if host.Leads(g) {
			led = append(led, g)
		}
	}
	if r.Leads = len(led); request.Load > 0 && len(led) > 0 {
		r.Writes = writeInTurn(led, request.Load, write)
	}
	if request.Inspect {
		debug.FreeOSMemory()
		r.Memory, err = memoryField("VmRSS:")
	}
	r.CPU = cpuTime()
	return r, err
}

// attemptEach returns the groups for which a call succeeds. Failures are expected while a group has no leader, or is led
// by another server.
func attemptEach(groups []uint64, call func(uint64) error) (done []uint64) {
	var mu sync.Mutex
	var next atomic.Int64
	var callers sync.WaitGroup
	for range min(groupsCallers, len(groups)) {
		callers.Go(func() {
			for k := next.Add(1) - 1; k < int64(len(groups)); k = next.Add(1) - 1 {
				if call(groups[k]) == nil {
					mu.Lock()
					done = append(done, groups[k])
					mu.Unlock()
				}
			}
		})
	}
	callers.Wait()
	return done
}

// writeInTurn writes to the groups round-robin for the given duration, and returns the number of successful writes.
func writeInTurn(groups []uint64, during time.Duration, write func(uint64) error) int64 {
	var next, executed atomic.Int64
	var callers sync.WaitGroup
	end := time.Now().Add(during)
	for range groupsCallers {
		callers.Go(func() {
			for time.Now().Before(end) {
				if write(groups[next.Add(1)%int64(len(groups))]) == nil && time.Now().Before(end) {
					executed.Add(1)
				}
			}
		})
	}
	callers.Wait()
	return executed.Load()
}

func startGroupHost(system, dir string, id uint64) (groupHost, error) {
	c, err := config.Load(filepath.Join(dir, "cluster.toml"))
	if err != nil {
		return nil, err
	}
	h := &oarlockHost{config: c}
	var addresses []string
	for _, m := range c.Members {
		addresses, h.members = append(addresses, m.Address), append(h.members, m.ID)
	}
	if system != groupsOarlock {
		return rivals.StartDragonboatHost(dir, id, addresses, system == groupsQuiesce)
	}
	h.server, err = c.OpenServer(raft.ServerID(id), new(groupCounter), nil)
	return h, err
}

type oarlockHost struct {
	config  *config.Config
	server  *config.Server
	members []raft.ServerID
}

func (h *oarlockHost) Open(group uint64) error {
	if raft.GroupID(group) == raft.DefaultGroup {
		return nil
	}
	o, err := h.config.GroupOptions(h.server.Member, config.Group{ID: raft.GroupID(group), StateMachine: new(groupCounter), Founders: h.members})
	if err != nil {
		return err
	}
	return h.server.OpenGroup(o)
}

func (h *oarlockHost) Leads(group uint64) bool {
	st, _ := h.server.GroupStatus(raft.GroupID(group))
	return st.Role == raft.RoleLeader
}

func (h *oarlockHost) Write(group uint64, command []byte) error {
	_, err := h.server.Propose(context.Background(), raft.GroupID(group), command)
	return err
}

func (h *oarlockHost) Read(group uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), groupsCallTimeout)
	defer cancel()
	_, err := h.server.Query(ctx, raft.GroupID(group), nil)
	return err
}

// groupCounter counts its commands.
type groupCounter struct{ count uint64 }

func (c *groupCounter) Apply(statemachine.Entry) []byte {
	c.count++
	return nil
}

func (c *groupCounter) Query([]byte) ([]byte, error) {
	return strconv.AppendUint(nil, c.count, 10), nil
}

func (c *groupCounter) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(strconv.AppendUint(nil, c.count, 10)), nil
}

func (c *groupCounter) Restore(r io.Reader) error {
	_, err := fmt.Fscan(r, &c.count)
	return err
}

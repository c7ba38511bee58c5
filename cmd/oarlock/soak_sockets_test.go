package main

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// canIdentifyDialer is true on systems that reveal which process owns a connection.
const canIdentifyDialer = runtime.GOOS == "linux"

// socketOwners finds the server that has dialled a TLS connection. The proxy cannot read the server's id from encrypted
// bytes, so it looks up the owner of the socket.
type socketOwners struct {
	mu          sync.Mutex
	processes   map[raft.ServerID]int
	ports       map[int]raft.ServerID // the dialling server for each local port
	refreshedAt time.Time             // when ports was last refreshed
}

// register records the process id of a server.
func (o *socketOwners) register(id raft.ServerID, pid int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.processes[id] = pid
}

// ownerOf returns the server whose process has dialled a connection. It fails if that process has exited.
func (o *socketOwners) ownerOf(c net.Conn) (raft.ServerID, error) {
	port, came := c.RemoteAddr().(*net.TCPAddr).Port, time.Now()
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.refreshedAt.Before(came) { // callers that waited for the lock share one refresh
		o.refreshedAt = time.Now()
		o.refreshPorts()
	}
	if id, ok := o.ports[port]; ok {
		return id, nil
	}
	return 0, fmt.Errorf("no server has dialled from port %d", port)
}

// refreshPorts reads the local ports of all servers' connections from /proc. The caller holds mu.
func (o *socketOwners) refreshPorts() {
	sockets := make(map[string]raft.ServerID)
	for id, pid := range o.processes {
		for _, file := range openFiles(pid) {
			sockets[file] = id
		}
	}
	o.ports = make(map[int]raft.ServerID)
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		return
	}
	for line := range strings.Lines(string(table)) {
		// The columns are: sl, local address, remote address, state, queues, timer, retransmissions, uid, timeout,
		// inode.
		f := strings.Fields(line)
		if len(f) < 10 {
			continue
		}
		_, local, _ := strings.Cut(f[1], ":")
		port, err := strconv.ParseUint(local, 16, 16)
		if id, ok := sockets["socket:["+f[9]+"]"]; ok && err == nil {
			o.ports[int(port)] = id
		}
	}
}

// openFiles returns the targets of a process's file descriptors, or nil if the process has exited.
func openFiles(pid int) (files []string) {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil
	}
	for _, e := range entries {
		if to, err := os.Readlink(filepath.Join(dir, e.Name())); err == nil {
			files = append(files, to)
		}
	}
	return files
}

//go:build unix

package lock

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// tree identifies the command and all processes that it has started, also those that have left its process group.
// Without the /proc of Linux, it knows only two process groups: the guard's, and one that the command has created.
type tree struct {
	guard   int    // the guard's process id, which is also the id of the group that the command starts in
	command int    // the command's process id, or 0 before its start
	mark    string // an entry of the command's environment, which identifies processes whose parent has ended
}

// searchesMax ends the search for processes if one that cannot be paused keeps starting others.
const searchesMax = 100

// signalGroups sends a signal to the guard's group, and to the command's own group if it has one, as timeout(1) does.
// An error only means that a group has no process that can be signalled.
func (t tree) signalGroups(s syscall.Signal) {
	if t.command != 0 {
		_ = syscall.Kill(-t.command, s)
	}
	_ = syscall.Kill(-t.guard, s)
}

// terminate sends SIGTERM to each process once. It ignores errors, because kill reports the same ones.
func (t tree) terminate() {
	for _, p := range t.processes() {
		if p.group != t.guard && p.group != t.command {
			_ = syscall.Kill(p.id, syscall.SIGTERM)
		}
	}
	t.signalGroups(syscall.SIGTERM)
}

// kill ends all processes, and the guard last. It pauses them first, so that none starts another one unnoticed.
// warn receives an error that names the processes that cannot be ended.
func (t tree) kill(warn func(error)) {
	var found []process
	seen := map[int]bool{}
	for search, paused := 0, true; paused && search < searchesMax; search++ {
		paused = false
		for _, p := range t.processes() {
			if !seen[p.id] {
				seen[p.id], found = true, append(found, p)
				paused = syscall.Kill(p.id, syscall.SIGSTOP) == nil || paused
			}
		}
	}
	var left []string
	for _, p := range found {
		if errors.Is(syscall.Kill(p.id, syscall.SIGKILL), syscall.EPERM) {
			left = append(left, fmt.Sprintf("%d (%s)", p.id, p.name))
		}
	}
	if left != nil {
		warn(fmt.Errorf("cannot end these processes of the command, which belong to another user: %s; "+
			"they run without the lock until you end them", strings.Join(left, ", ")))
	}
	t.signalGroups(syscall.SIGKILL)
}

// processes lists the tree's processes, except the guard.
func (t tree) processes() (found []process) {
	guard, ok := readProcess(strconv.Itoa(t.guard))
	if !ok || guard.group != t.guard {
		return nil // there is no /proc, or it shows another namespace
	}
	entries, _ := os.ReadDir("/proc") // after an error, use the entries that were read
	children := map[int][]process{}
	for _, entry := range entries {
		switch p, ok := readProcess(entry.Name()); {
		case !ok || p.id == t.guard || p.start < guard.start:
		case p.group == t.guard || t.command != 0 && (p.id == t.command || p.group == t.command) || t.marks(p):
			found = append(found, p)
		default:
			children[p.parent] = append(children[p.parent], p)
		}
	}
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].id]...)
	}
	return found
}

func (t tree) marks(p process) bool {
	environment, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.id))
	return err == nil && bytes.Contains(environment, []byte(t.mark+"\x00"))
}

type process struct {
	id, parent, group int
	name              string
	start             uint64 // in clock ticks since the boot
}

// readProcess parses /proc/ID/stat, which proc_pid_stat(5) describes. It reports false if no such process exists.
func readProcess(id string) (p process, ok bool) {
	if id[0] < '0' || id[0] > '9' {
		return p, false
	}
	stat, err := os.ReadFile("/proc/" + id + "/stat")
	first, last := bytes.IndexByte(stat, '('), bytes.LastIndexByte(stat, ')') // the name may contain parentheses
	fields := strings.Fields(string(stat[last+1:]))
	if err != nil || first < 0 || last < first || len(fields) < 20 {
		return p, false
	}
	p.name = string(stat[first+1 : last])
	_, err = fmt.Sscan(id+" "+fields[1]+" "+fields[2]+" "+fields[19], &p.id, &p.parent, &p.group, &p.start)
	return p, err == nil
}

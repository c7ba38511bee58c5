package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Pod corresponds to the [pod] table, which replaces the [[member]] tables. All servers then read the same file, and
// each derives its id from its name: the pod NAME-0 runs server 1. Pass the id 0 to select the server of this pod.
//
// Loading such a file also reads the environment and the volume. Config.Members then lists this pod's server first,
// followed by the members that it knows. Changing these fields after loading has no effect on the members.
type Pod struct {
	// Volume is the directory in which the pod keeps its store.
	Volume string
	// Address, Listen and ClientAddress are like the fields of Member. "{name}" and "{id}" are replaced by the name of a
	// pod and the id of its server.
	Address, Listen, ClientAddress string
	// Join is a client address of any running server.
	Join string
}

// podVariables maps environment variables to the keys that they override in a pod.
var podVariables = map[string]string{
	"OARLOCK_VOLUME": "pod.volume", "OARLOCK_ADDRESS": "pod.address", "OARLOCK_LISTEN": "pod.listen",
	"OARLOCK_CLUSTER": "pod.join", "OARLOCK_METRICS": "metrics.listen",
}

const (
	podNameVariable = "OARLOCK_NAME"
	// podsAssumed is how many pods a pod tries to reach while it does not know the members.
	podsAssumed = 3
)

var podName = regexp.MustCompile(`^(.*-)?([0-9]{1,9})$`)

// podState holds what Load has learned about this pod from its name and its volume. It is zero unless the file has a [pod] table.
type podState struct {
	id         raft.ServerID
	namePrefix string // the pod's name without its number

	recorded   raft.ClusterID // see node.Pod for these fields
	joined     bool
	unreadable error
}

func (c *Config) inPod() bool { return c.pod.id != 0 }

func (c *Config) volume() datadir.Volume { return datadir.Volume(c.resolvePath(c.Pod.Volume)) }

// namesCluster reports whether the cluster id comes from the configuration, and not from a pod's volume.
func (c *Config) namesCluster() bool {
	_, named := c.lines["cluster.id"]
	return named && !c.Cluster.IsZero()
}

// loadPod fills in the configuration from the pod's environment and volume, if the file has a [pod] table.
func (c *Config) loadPod() (err error) {
	if c.Pod == (Pod{}) {
		return nil
	}
	if len(c.Members) > 0 {
		return c.invalid(memberKey(c.Members[0].ID, "id"), "a file with [pod] cannot list members: remove one of the two")
	}
	for variable, key := range podVariables {
		if value := os.Getenv(variable); value != "" {
			err = errors.Join(err, c.Set(key, value))
		}
	}
	for _, key := range []string{"pod.volume", "pod.address"} {
		if value, _ := c.Value(key); value == "" {
			err = errors.Join(err, c.invalid(key, "is missing"))
		}
	}
	if err = errors.Join(err, c.identifyPod()); err != nil {
		return err
	}
	if c.Pod.Volume, err = filepath.Abs(string(c.volume())); err != nil {
		return c.invalid("pod.volume", "%v", err)
	}
	self := c.podMember(c.pod.id)
	self.Listen, self.Data = c.expand(c.Pod.Listen, self.ID), string(c.volume().Dir())
	c.Members = []Member{self}
	saved, err := c.readVolume()
	if err != nil || saved == nil {
		return err
	}
	if saved.TLS != (TLS{}) && c.TLS == (TLS{}) {
		return c.invalid("tls", "is missing, but this pod has used TLS: configure [tls]; to turn TLS off, delete %s", saved.path)
	}
	c.inherit(saved)
	return nil
}

// identifyPod derives the server id from the pod's name.
func (c *Config) identifyPod() error {
	name := os.Getenv(podNameVariable)
	if name == "" {
		host, err := os.Hostname()
		if err != nil {
			return c.invalid("pod", "cannot read the host name: %v; set %s", err, podNameVariable)
		}
		name, _, _ = strings.Cut(host, ".")
	}
	parts := podName.FindStringSubmatch(name)
	if parts == nil {
		return c.invalid("pod", "the name %q does not end in a number: set %s to the name of a server's pod, such as oarlock-0",
			name, podNameVariable)
	}
	number, _ := strconv.ParseUint(parts[2], 10, 64) // This cannot fail: the pattern allows at most nine digits.
	c.pod.id, c.pod.namePrefix = raft.ServerID(number+1), parts[1]
	return nil
}

// expand replaces the placeholders in an address.
func (c *Config) expand(pattern string, id raft.ServerID) string {
	name := c.pod.namePrefix + strconv.FormatUint(uint64(id)-1, 10)
	return strings.NewReplacer("{name}", name, "{id}", strconv.FormatUint(uint64(id), 10)).Replace(pattern)
}

func hasPlaceholder(pattern string) bool {
	return strings.Contains(pattern, "{name}") || strings.Contains(pattern, "{id}")
}

// podMember describes the server of another pod. Its data is on another volume, so Data names no existing directory.
func (c *Config) podMember(id raft.ServerID) Member {
	return Member{
		ID: id, Address: c.expand(c.Pod.Address, id), ClientAddress: c.expand(c.Pod.ClientAddress, id),
		Data: filepath.Join(filepath.Dir(c.volume().ClusterFile()), "other-pods", strconv.FormatUint(uint64(id), 10)),
	}
}

// withOthers returns this pod's server, followed by the other servers among the members.
func (c *Config) withOthers(members []raft.Member) []Member {
	all := []Member{c.Members[0]}
	for _, m := range members {
		if !slices.ContainsFunc(all, func(listed Member) bool { return listed.ID == m.ID }) {
			other := c.podMember(m.ID)
			other.Address = cmp.Or(m.Address, other.Address)
			all = append(all, other)
		}
	}
	return all
}

// readSavedFile reads the volume's cluster file. It returns nil if the file is missing or damaged.
func (c *Config) readSavedFile() (saved *Config, unreadable, err error) {
	saved = Default()
	saved.path, saved.isOnVolume = c.volume().ClusterFile(), true
	content, err := readFile(saved.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil, nil
	case errors.Is(err, fs.ErrPermission):
		return nil, nil, err
	case err == nil:
		err = saved.read(content)
	}
	if err == nil {
		err = errors.Join(saved.checkMembers()...)
	}
	if err != nil {
		return nil, shorten(saved.path, err), nil
	}
	return saved, nil, nil
}

// readVolume takes the other members from the volume, and also the cluster id if the configuration names none. It
// returns the volume's cluster file, or nil.
func (c *Config) readVolume() (saved *Config, err error) {
	if saved, c.pod.unreadable, err = c.readSavedFile(); err != nil {
		return nil, err
	}
	store, err := c.volume().Dir().IntactStore()
	if err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	c.pod.recorded = store.Cluster
	if saved != nil && !store.Exists {
		c.pod.recorded = saved.Cluster
	}
	if !c.namesCluster() {
		c.Cluster = c.pod.recorded
	}
	var known []raft.Member
	self := &c.Members[0]
	self.Founder, c.pod.joined = false, false
	if saved != nil && saved.Cluster == c.Cluster {
		for _, m := range saved.Members {
			known = append(known, raft.Member{ID: m.ID, Address: m.Address})
			if m.ID == self.ID {
				self.Founder, self.Priority = m.Founder, cmp.Or(self.Priority, m.Priority)
			}
		}
		c.pod.joined = !self.Founder || len(known) > 1
	} else if hasPlaceholder(c.Pod.Address) {
		for id := raft.ServerID(1); id <= podsAssumed; id++ {
			known = append(known, raft.Member{ID: id})
		}
	}
	c.Members = c.withOthers(known)
	return saved, nil
}

// inherit copies the settings that an operator has written into the volume's cluster file, unless c sets them too. In the
// container images of earlier releases, that file is the only place for settings.
func (c *Config) inherit(saved *Config) {
	for _, s := range settings {
		table, _, _ := strings.Cut(s.name, ".")
		_, set := saved.lines[s.name]
		_, overridden := c.lines[s.name]
		if set && !overridden && table != "cluster" && table != "tls" && table != "pod" && s.name != "metrics.listen" {
			_ = c.Set(s.name, formatValue(s.kind, s.field(saved))) // This cannot fail: the value was validated when the saved file was read.
		}
	}
}

// savePodFile writes the volume's cluster file: an ordinary configuration that commands and the container images of
// earlier releases can use. It keeps the file's existing settings, and updates only the essential ones, such as the
// members and the TLS files.
func (c *Config) savePodFile(cluster raft.ClusterID, members []raft.Member, founder bool) error {
	saved, unreadable, err := c.readSavedFile()
	if err != nil {
		return err
	}
	path := c.volume().ClusterFile()
	if unreadable != nil { // Keep the damaged file under another name: it may contain an operator's settings.
		if err := os.Rename(path, path+".damaged"); err != nil {
			return fmt.Errorf("config: %w", err)
		}
	}
	if saved == nil {
		saved = Default()
		saved.path = path
	}
	saved.Cluster, saved.Insecure, saved.Metrics.Listen, saved.Pod = cluster, c.Insecure, c.Metrics.Listen, Pod{}
	saved.Members = c.withOthers(members)
	saved.Members[0].Founder = founder
	saved.TLS, saved.SecretFile = c.TLSFor(saved.Members[0]), ""
	if c.SecretFile != "" {
		saved.SecretFile = workdir.Absolute(c.resolvePath(c.SecretFile))
	}
	for i, m := range saved.Members { // Store relative paths, because the volume may be mounted elsewhere later.
		if relative, err := filepath.Rel(filepath.Dir(path), m.Data); err == nil {
			saved.Members[i].Data = relative
		}
	}
	var text strings.Builder
	if err := saved.Encode(&text); err != nil {
		return err
	}
	if old, err := readFile(path); err == nil && string(old) == text.String() {
		return nil // Do not rewrite an unchanged file, so that a pod with a full disk can start.
	}
	return c.volume().SaveClusterFile(text.String())
}

// describePod adds the pod settings to s, if s describes this pod's server. c must not change afterwards.
func (c *Config) describePod(s *node.Spec) {
	if !c.inPod() || s.Self.ID != c.pod.id {
		return
	}
	// Bind the client listener to the host of Listen, not to the pod's name. At startup, that name may not resolve yet, or
	// may still resolve to the previous pod's address.
	host, _, listenErr := net.SplitHostPort(s.Self.Listen)
	if _, port, err := net.SplitHostPort(s.Self.ClientAddress); err == nil && listenErr == nil {
		s.Self.ClientListen = net.JoinHostPort(host, port)
	}
	s.Pod = &node.Pod{
		Volume: c.volume(), Join: c.Pod.Join, Recorded: c.pod.recorded, Joined: c.pod.joined, Unreadable: c.pod.unreadable,
		Save: c.savePodFile,
		Reload: func() (*node.Spec, error) {
			next := c.Clone()
			if _, err := next.readVolume(); err != nil {
				return nil, err
			}
			return next.spec(next.Members[0]), nil
		},
	}
}

// checkPod validates the [pod] table.
func (c *Config) checkPod() error {
	p := c.Pod
	switch {
	case !c.inPod() && p == (Pod{}):
		return nil
	case !c.inPod():
		return c.invalid("pod", "can be set only in a file that lists no members")
	case len(c.Members) == 0 || c.Members[0].ID != c.pod.id || c.DataDir(c.Members[0]) != string(c.volume().Dir()):
		return c.invalid("pod.volume", "the server and the data directory of a pod cannot be changed after the file was read: "+
			"set %s or OARLOCK_VOLUME instead", podNameVariable)
	case c.Log.Kind == LogMemory:
		return c.invalid("log.kind", "a pod keeps its log on its volume, not in memory: remove this key")
	case p.ClientAddress != "" && !hasPlaceholder(p.ClientAddress):
		return c.invalid("pod.client_address", "must contain {name} or {id}, so that each pod can derive the addresses of the others")
	case p.Join == "" && !hasPlaceholder(p.Address):
		return c.invalid("pod.join", "is missing, and pod.address contains neither {name} nor {id}: a new pod could not find the others")
	case c.TLS.Enabled() && p.ClientAddress == "":
		return c.invalid("pod.client_address", "is missing: with [tls], a new pod can reach the others only at this address")
	case c.TLS.Enabled() && !c.namesCluster():
		return c.invalid("cluster.id", "is missing: with [tls], set it to the id in the servers' certificate")
	}
	if _, err := transport.HostOf(p.Join); p.Join != "" && err != nil {
		return c.invalid("pod.join", "%v", err)
	}
	return nil
}

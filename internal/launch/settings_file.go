package launch

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/raft"
)

// fileBytesMax is the limit of package config for the size of a file.
const fileBytesMax = 1 << 20

// pathKeys are the keys whose relative paths start at the file's directory.
var pathKeys = []string{secretFileKey, "tls.certificate", "tls.key", "tls.authorities", "archive.directory", "start.from_backup"}

// settingsFile is the operator's file, whose keys win over the program's options (design/members.md#the-node). The zero
// value stands for no file.
type settingsFile struct {
	path   string // absolute
	values map[string]string
	lines  map[string]int
	backup string // start.from_backup as it is written

	// hasBlankBackup is true if start.from_backup is empty, and cancels no option. A template with an unset variable writes that.
	hasBlankBackup bool
}

// ReadSettingsFile returns the options with the contents of o.SettingsFile. Run and ConfigOfRun then do not read it again.
func (o Options) ReadSettingsFile() (_ Options, err error) {
	if o.SettingsFile == "" || o.file.path != "" {
		return o, nil
	}
	f := &o.file
	content, err := smallfile.Read(o.SettingsFile, fileBytesMax)
	if err == nil {
		f.path, err = filepath.Abs(o.SettingsFile)
	}
	if err != nil {
		return o, &config.Error{Err: err, Text: fmt.Sprintf("cannot read the settings file: %v", err)}
	}
	if samePlace(o.SettingsFile, o.dir().ClusterFile()) {
		return o, f.invalid("", "every start overwrites this file, so it cannot be the settings file; copy it out of the data directory")
	}
	if f.values, f.lines, err = node.ParseSettings(f.path, content); err != nil {
		return o, err
	}
	f.backup = f.values["start.from_backup"]
	for _, key := range pathKeys {
		if path := f.values[key]; path != "" && !strings.Contains(path, "://") { // A URL must stay recognizable, to be refused.
			f.values[key] = f.resolve(path)
		}
	}
	for _, key := range f.keys() {
		if err := o.setStartOption(key, f.values[key]); err != nil {
			return o, f.invalid(key, "%v", err)
		}
	}
	return o, nil
}

// setStartOption overrides the option for which a key stands, if there is one.
func (o *Options) setStartOption(key, value string) (err error) {
	switch key {
	case "cluster.id":
		o.Cluster = value
	case "cluster.name":
		if value == "" {
			return errors.New("is empty; name the cluster, or remove the key")
		}
		if id, set := o.file.values["cluster.id"]; set && node.ClusterNamed(id) != node.ClusterNamed(value) {
			return errors.New("names another cluster than cluster.id; remove one of the two keys")
		}
		o.Cluster = value
	case "start.no_bootstrap":
		o.NoBootstrap = value == "true"
	case "start.from_backup":
		if strings.Contains(value, "://") {
			return errors.New("must be a file or a directory; export a bucket's archive with `oarlock backup --from-archive`")
		}
		o.file.hasBlankBackup = value == "" && o.InitialBackup == ""
		o.InitialBackup = value
	case "start.until":
		o.UntilText = value
		o.Until, err = parsePoint(value)
	case fmt.Sprintf("member.%d.replace_store", o.ID):
		if o.ReplaceDisk = value != ""; !o.ReplaceDisk {
			return nil
		}
		if o.LostStore, err = raft.ParseStoreID(value); err != nil || o.LostStore.IsZero() {
			return errors.New("is not the id of a store; a start without this key prints the id of the lost one")
		}
	}
	return err
}

// parsePoint reads a log index or a time. It accepts neither an age nor a local time, because a file must mean the same at
// every start and on every machine.
func parsePoint(text string) (archive.Point, error) {
	if index, _ := strconv.ParseUint(text, 10, 64); index > 0 || text == "" {
		return archive.Point{Index: raft.Index(index)}, nil
	}
	at, err := time.Parse(time.RFC3339, strings.Replace(text, " ", "T", 1))
	if err != nil || at.IsZero() {
		return archive.Point{}, errors.New("is neither a log index nor a time with a zone, such as 2026-01-31T14:05:00Z")
	}
	return archive.Point{Time: at}, nil
}

// override sets the file's keys in the configuration of the server self.
func (f settingsFile) override(c *config.Config, self raft.ServerID) error {
	used, _ := f.keysFor(c, self)
	if slices.ContainsFunc(used, func(key string) bool { return strings.HasPrefix(key, "rights.") }) {
		c.Rights = config.Rights{} // The file must show all who have access.
	}
	for _, key := range used {
		if err := f.overrideKey(c, key); err != nil {
			return f.locate(err)
		}
	}
	return nil
}

func (f settingsFile) overrideKey(c *config.Config, key string) error {
	value := f.values[key]
	switch _, name := splitMemberKey(key); {
	case strings.HasPrefix(key, "start."), name == "replace_store": // See setStartOption.
		return nil
	case strings.HasPrefix(key, "pod."):
		return f.invalid(key, "a server that starts from a list is not a pod; remove the table [pod]")
	case key == "cluster.name":
		return c.Set("cluster.id", node.ClusterNamed(value).String())
	case name == "address", name == "data":
		own, err := c.Value(key)
		if err != nil || value == own || name == "data" && samePlace(f.resolve(value), own) {
			return err
		}
		return f.invalid(key, "is %q, but the program has %q, which a settings file cannot change; remove the key", value, own)
	}
	return c.Set(key, value)
}

// keysFor divides the keys into those that concern the server self, and the others. The list alone decides who the members
// are, and which of them begin a cluster.
func (f settingsFile) keysFor(c *config.Config, self raft.ServerID) (used, ignored []string) {
	for _, key := range f.keys() {
		id, name := splitMemberKey(key)
		listed := slices.ContainsFunc(c.Members, func(m config.Member) bool { return m.ID == id })
		if id != 0 && !listed || name == "founder" || id != self && (name == "data" || name == "replace_store") {
			ignored = append(ignored, key)
		} else {
			used = append(used, key)
		}
	}
	return used, ignored
}

// overrideProfile returns p with the name and the tags that the file gives the server self.
func (f settingsFile) overrideProfile(p config.Profile, self raft.ServerID) config.Profile {
	tags := make(map[string]string)
	maps.Copy(tags, p.Tags)
	for key, value := range f.values {
		id, name := splitMemberKey(key)
		switch tag, isTag := strings.CutPrefix(name, "tags."); {
		case id != self:
		case name == "name":
			p.Name = value
		case isTag && value == "":
			delete(tags, tag)
		case isTag:
			tags[tag] = value
		}
	}
	p.Tags = tags
	return p.Clone()
}

// withoutProfile returns p without the name and the tags that the file gives the server self.
func (f settingsFile) withoutProfile(p config.Profile, self raft.ServerID) config.Profile {
	blank := settingsFile{values: make(map[string]string)}
	for key := range f.values {
		blank.values[key] = ""
	}
	return blank.overrideProfile(p, self)
}

func (f settingsFile) keys() []string { return slices.Sorted(maps.Keys(f.values)) }

func (f settingsFile) resolve(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(f.path), path)
}

func (f settingsFile) invalid(key, format string, args ...any) error {
	return &config.Error{File: f.path, Line: f.lines[key], Key: key, Text: fmt.Sprintf(format, args...)}
}

// locate adds the file and the line to each problem in err that concerns a key of the file.
func (f settingsFile) locate(err error) error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, one := range joined.Unwrap() {
			_ = f.locate(one) // It returns its argument.
		}
	} else if problem, ok := errors.AsType[*config.Error](err); ok && f.lines[problem.Key] > 0 {
		problem.File, problem.Line = f.path, f.lines[problem.Key]
	}
	return err
}

// splitMemberKey returns 2 and "address" for "member.2.address", and zero values for a key of another table.
func splitMemberKey(key string) (raft.ServerID, string) {
	rest, ofMember := strings.CutPrefix(key, "member.")
	number, name, _ := strings.Cut(rest, ".")
	id, err := strconv.ParseUint(number, 10, 64)
	if !ofMember || err != nil {
		return 0, ""
	}
	return raft.ServerID(id), name
}

// samePlace reports whether two paths name the same file or directory, which need not exist.
func samePlace(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return filepath.Clean(a) == filepath.Clean(b) || cmp.Or(firstErr, secondErr) == nil && os.SameFile(first, second)
}

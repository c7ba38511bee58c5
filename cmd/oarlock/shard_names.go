package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
)

// Servers of every release, logs and backups know a shard only by its group's id. The command therefore names shards
// where it prints their messages (design/operations.md#output).

// shardNames maps the decimal id of a group to SET/NUMBER, or to catalogName. A group that was replaced or deleted has no
// name, because the name may stand for its successor.
type shardNames map[string]string

const catalogName = "the catalog"

// currentNames returns the names for the running command. It may ask servers, so only a message with an id calls it.
var currentNames atomic.Pointer[func() shardNames]

// nameShardsBy sets the source of the names. It calls load at most once.
func nameShardsBy(load func() []backup.ShardSet) {
	once := sync.OnceValue(func() shardNames {
		names := shardNames{}
		for _, set := range load() {
			names[fmt.Sprint(catalog.Group)] = catalogName
			for number, group := range set.Groups {
				names[fmt.Sprint(group)] = fmt.Sprintf("%s/%d", set.Name, number)
			}
		}
		return names
	})
	currentNames.Store(&once)
}

func nameShardsOf(sets []backup.ShardSet) { nameShardsBy(func() []backup.ShardSet { return sets }) }

// nameShardsByCluster takes the names from the servers of a configuration file. It leaves out the commands that print a
// log, which must not wait for servers, and those whose ids may belong to another cluster.
func nameShardsByCluster(c *cobra.Command, path string) {
	if slices.Contains([]string{"node", "cluster", "archive", "init", "join"}, c.Name()) || c.Flags().Changed("other-cluster") {
		return
	}
	nameShardsBy(loadWithin(givenTimeout(c), func() []backup.ShardSet {
		conf, err := target{path: path, observes: true, redirects: true}.load(context.Background())
		if err != nil {
			return nil // The command reports this error itself.
		}
		return inspectCluster(conf).ShardSets()
	}))
}

// givenTimeout returns the value of --timeout, or 0 if the command line has none.
func givenTimeout(c *cobra.Command) time.Duration {
	if timeout, err := c.Flags().GetDuration("timeout"); err == nil && c.Flags().Changed("timeout") {
		return timeout
	}
	return 0
}

// loadWithin returns a function that waits for load only until timeout has passed from now, unless that is 0. load starts
// after half of that time at the latest, so that the error for the timeout itself can have names.
func loadWithin(timeout time.Duration, load func() []backup.ShardSet) func() []backup.ShardSet {
	if _, names := stderr.(*namingWriter); timeout <= 0 || !names {
		return load
	}
	end, loaded := time.Now().Add(timeout), make(chan []backup.ShardSet, 1)
	start := sync.OnceFunc(func() { go func() { loaded <- load() }() })
	time.AfterFunc(timeout/2, start)
	return func() []backup.ShardSet {
		start()
		if len(loaded) > 0 {
			return <-loaded
		}
		select {
		case sets := <-loaded:
			return sets
		case <-time.After(time.Until(end)):
			return nil
		}
	}
}

var (
	longID = regexp.MustCompile(`\b\d{13}\b`)
	// longName matches the result of catalog.Record.Name.
	longName = regexp.MustCompile(`\bshard (\d+) of "([\w.-]+)"`)
	// groupMention matches the ways in which messages refer to shards. The submatches are a single id and a list of ids.
	// The first three alternatives protect text that must stay: quoted data, a command to copy, and another cluster's group.
	groupMention = regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"|--group \d+|group \d+ of cluster|` +
		`\bgroup (\d{13})\b(?: \((?:the catalog|[\w.-]+/\d+)\))?|\bgroups (\[[\d ]*\d{13}[\d ]*\])`)
)

// namesIn returns the names of the groups that a text mentions by id.
func namesIn(text string) shardNames {
	load, found := currentNames.Load(), shardNames{}
	if load == nil {
		return nil
	}
	for _, match := range groupMention.FindAllStringSubmatch(text, -1) {
		for _, id := range longID.FindAllString(match[1]+match[2], -1) {
			if name := (*load)()[id]; name != "" {
				found[id] = name
			}
		}
	}
	return found
}

// rewrite replaces the ids in a line, unless the line tells which group a shard is.
func (n shardNames) rewrite(line string) string {
	line = longName.ReplaceAllString(line, "shard $2/$1")
	return groupMention.ReplaceAllStringFunc(line, func(mention string) string {
		match := groupMention.FindStringSubmatch(mention)
		switch name := n[match[1]]; {
		case match[2] != "":
			return longID.ReplaceAllStringFunc(mention, func(id string) string { return strings.TrimPrefix(cmp.Or(n[id], id), "the ") })
		case name == "", strings.Contains(line, name+" is "+mention), strings.Contains(line, name+" is now "+mention),
			strings.Contains(line, mention+" is "+name):
			return mention
		case name == catalogName, strings.Contains(line, mention+" is a shard"):
			return name
		default:
			return "shard " + name
		}
	})
}

// namingWriter names the shards in messages. Each Write must have whole sentences.
type namingWriter struct {
	to         io.Writer
	isTerminal func() bool
	// explains adds a note before the first mention of each id outside a terminal, where scripts rely on the lines.
	explains  bool
	explained sync.Map
}

// Write implements io.Writer.
func (w *namingWriter) Write(p []byte) (int, error) {
	text := string(p)
	switch {
	case !strings.Contains(text, "group") && !strings.Contains(text, "shard"):
	case w.isTerminal():
		text = namesIn(text).rewrite(text)
	case w.explains:
		names, notes := namesIn(text), ""
		for _, id := range slices.Sorted(maps.Keys(names)) {
			if _, done := w.explained.LoadOrStore(id, true); !done && !strings.Contains(text, "("+names[id]+")") {
				notes += fmt.Sprintf("note: %s has the id %s\n", names[id], id)
			}
		}
		text = notes + text
	}
	if _, err := io.WriteString(w.to, text); err != nil {
		return 0, err
	}
	return len(p), nil
}

// verbatim returns the writer for text that includes an application's data, in which nothing may be renamed.
func verbatim(w io.Writer) io.Writer {
	if naming, ok := w.(*namingWriter); ok {
		return naming.to
	}
	return w
}

//go:build linux

package world

import (
	"os"
	"regexp"
	"slices"
	"strings"
)

var useAdvice = regexp.MustCompile(`--use \d+`)

// recoverDamaged damages files on several of the servers, which have stopped at ended, and tries `oarlock recover`. It then
// undoes the damage. The cluster can spare the disks of the given number of servers.
func (w *world) recoverDamaged(ended moment, spared int) {
	servers := shuffled(w, w.cluster.servers)
	damaged := servers[:pick(w, len(servers), 1+w.random.IntN(len(servers)))]
	mustWork := len(damaged) <= spared && !w.onDisk
	for _, s := range damaged {
		files := w.filesIn(s.dir(), "log", "snapshots")
		segments := slices.DeleteFunc(slices.Clone(files), func(path string) bool { return !strings.HasSuffix(path, ".segment") })
		if len(segments) > 0 && w.oneIn(2) {
			files = segments
		}
		path := pick(w, files...)
		content, err := os.ReadFile(path)
		w.own(err)
		defer func() { w.own(os.WriteFile(path, content, 0o600)) }()
		w.damage(path)
		mustWork = mustWork && !strings.HasSuffix(path, ".record") // A damaged record can count as a quarantine.
	}
	file := w.newBackupFile()
	args := []string{"recover", "--to", file, "--accept-loss", "--confirm", w.cluster.id.String()}
	for _, s := range servers {
		args = append(args, s.dir())
	}
	output, err := w.try(args...)
	if advice := useAdvice.FindString(output); err != nil && advice != "" {
		output, err = w.try(append(args, strings.Fields(advice)...)...)
	}
	if mustWork {
		w.require(err, ruleProgress, "a recovery with a majority of intact stores")
	} else if err != nil {
		return
	}
	complete := mustWork || !strings.Contains(output, "warning:")
	if !complete && (hasShards(w.shape) || w.model) { // An early state may lack the shards, or need an earlier release.
		w.must("backup", "--check", file, "--partial")
		return
	}
	s, err := w.restore(file)
	w.require(err, ruleLedger, "a backup from damaged stores cannot be restored")
	if complete {
		w.require(w.explain(s, ended, w.Elapsed()), ruleLedger, "the state from damaged stores")
	} else {
		w.requirePastState(s, "the incomplete state from damaged stores")
	}
}

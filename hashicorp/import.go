package hashicorp

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
)

// Errors of Import. Check for them with errors.Is.
var (
	// ErrRunning reports that a server still has its log open.
	ErrRunning = errors.New("the server is still running")
	// ErrDamaged reports that a directory is corrupt or incomplete, or contradicts another one.
	ErrDamaged = errors.New("the data is damaged")
	// ErrMinority reports that the directories may lack acknowledged writes. See ImportOptions.AllowMinority.
	ErrMinority = errors.New("the directories are not those of a majority of the voters")
)

// ImportOptions describes the cluster to import.
type ImportOptions struct {
	// Application is the name that the new cluster passes to NewMachine.
	Application string
	// Dirs maps the ids of the stopped servers to their directories, or to copies. Pass as many as you have.
	Dirs map[raft.ServerID]string
	// LogFile is the path of the bolt file with the log, relative to each directory. Default: the one file directly in the
	// directory that holds log entries, or else raft.db. If you set it, Import looks at no other bolt file.
	LogFile string
	// SnapshotDir is the directory that was given to the file snapshot store, relative to each directory. It contains the
	// subdirectory "snapshots". Default: the directory itself.
	SnapshotDir string
	// AllowMinority imports even from fewer than a majority of the voters. That loses acknowledged writes, unless one of
	// the servers was the last leader or had caught up with it.
	AllowMinority bool
}

// Imported describes a finished import.
type Imported struct {
	Server        raft.ServerID // the server whose data was used
	Index, Term   uint64        // the index and term of that server's last entry
	SnapshotIndex uint64        // the index of the restored snapshot; 0 if the state was built from the log alone
	Commands      int           // the number of commands executed after the snapshot
	// Unconfirmed counts the executed commands that were not found on a majority of the voters.
	Unconfirmed   int
	Configuration raft.Configuration // the old cluster's last configuration
	Backup        backup.Info
}

// Import reads the directories of a stopped hashicorp/raft cluster, rebuilds the state in fsm, and writes it to a new backup file
// for oarlock.Restore. fsm must be empty; discard it afterwards. Import reads logs of raft-boltdb v1 and v2 and file snapshots,
// and never writes to them. It fails if a directory also has a raft-wal log with later entries. If the log is empty, or another bolt
// file has later entries than an abandoned log, LogFile must name the right one. On error, it leaves no backup file.
//
// Import uses the server that would win an election, and executes its whole log, as that server would as leader. The
// state therefore has every acknowledged write, and may have some whose callers never got an answer. All indexes of the
// new cluster are higher than Imported.Index.
func Import(ctx context.Context, file string, fsm raft.FSM, o ImportOptions) (_ Imported, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("hashicorp: import: %w", err)
		}
	}()
	if fsm == nil || len(o.Dirs) == 0 {
		return Imported{}, errors.New("pass an FSM, and at least one directory in ImportOptions.Dirs")
	}
	if err := errors.Join(backup.CheckReplace(file, backup.Info{}), checkDistinct(o.Dirs)); err != nil {
		return Imported{}, err
	}
	var sources []*source
	for _, id := range slices.Sorted(maps.Keys(o.Dirs)) {
		s, err := openSource(ctx, id, o)
		if err != nil {
			return Imported{}, fmt.Errorf("server %s: %w", id, err)
		}
		defer s.log.close() // The locks keep the servers from starting until the backup is complete.
		sources = append(sources, s)
	}
	im := importer{fsm: fsm, sources: sources, chosen: slices.MaxFunc(sources, compareSources)}
	if err := im.checkSources(o.AllowMinority); err != nil {
		return Imported{}, err
	}
	if err := im.rebuild(ctx); err != nil {
		return Imported{}, fmt.Errorf("server %s: %w", im.chosen.id, err)
	}
	machine := NewMachine(o.Application, fsm).StateMachine()
	if im.report.Backup, err = oarlock.BackupMachine(ctx, file, machine, oarlock.MachineBackupOptions{Index: im.report.Index}); err != nil {
		return Imported{}, err
	}
	return im.report, nil
}

// checkDistinct fails if two servers have the same directory, which would count as two voters.
func checkDistinct(dirs map[raft.ServerID]string) error {
	seen := make(map[raft.ServerID]os.FileInfo)
	for _, id := range slices.Sorted(maps.Keys(dirs)) {
		info, err := os.Stat(dirs[id])
		if err != nil {
			return fmt.Errorf("server %s: %w", id, err)
		}
		for other, otherInfo := range seen {
			if os.SameFile(info, otherInfo) {
				return fmt.Errorf("servers %s and %s have the same directory, %s: pass each server's own", other, id, dirs[id])
			}
		}
		seen[id] = info
	}
	return nil
}

// compareSources orders logs as an election does (Raft dissertation, 3.6.1).
func compareSources(a, b *source) int {
	return cmp.Or(cmp.Compare(a.lastTerm, b.lastTerm), cmp.Compare(a.lastIndex, b.lastIndex))
}

// importer is the state of one call to Import.
type importer struct {
	fsm     raft.FSM
	sources []*source
	chosen  *source
	voters  []raft.ServerID
	report  Imported
}

// checkSources returns an error unless the chosen log is sure to have all committed entries. Like a leader's log, it
// must be at least as up to date as the logs of a majority of the voters in its own configuration.
func (im *importer) checkSources(allowMinority bool) error {
	c := im.chosen
	im.report = Imported{Server: c.id, Index: c.lastIndex, Term: c.lastTerm, SnapshotIndex: c.snapshot.Index, Configuration: c.configuration}
	if c.lastIndex == 0 {
		return errors.New("no directory has a log entry or a snapshot: check the paths")
	}
	for _, server := range c.configuration.Servers {
		if server.Suffrage == raft.Voter {
			im.voters = append(im.voters, server.ID)
		}
	}
	var given []raft.ServerID
	for _, s := range im.sources {
		if s.snapshot.Index > c.lastIndex {
			return fmt.Errorf("%w: server %s has a snapshot at entry %d, but the newer log of server %s ends at entry %d: "+
				"check that both belong to one cluster", ErrDamaged, s.id, s.snapshot.Index, c.id, c.lastIndex)
		}
		if slices.Contains(im.voters, s.id) {
			given = append(given, s.id)
		}
	}
	if 2*len(given) <= len(im.voters) && !allowMinority {
		return fmt.Errorf("%w, so acknowledged writes may be missing: the voters are %q, and ImportOptions.Dirs has %q of them; "+
			"add more, or set AllowMinority", ErrMinority, im.voters, given)
	}
	return nil
}

// rebuild restores the chosen snapshot and executes the entries after it.
func (im *importer) rebuild(ctx context.Context) error {
	c := im.chosen
	if c.snapshot.Index > 0 {
		if err := c.snapshot.restore(ctx, im.fsm); err != nil {
			return err
		}
	}
	for next := c.snapshot.Index + 1; next <= c.lastIndex; {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		first, batch := next, []*raft.Log(nil)
		for ; next <= c.lastIndex && next < first+batchLogsMax; next++ {
			log, err := im.readEntry(next)
			if err != nil {
				return err
			}
			if log.Type == raft.LogCommand || log.Type == raft.LogConfiguration {
				batch = append(batch, log)
			}
		}
		err := callFSM(func() error { execute(im.fsm, batch); return nil })
		if err != nil {
			return fmt.Errorf("entries %d to %d: %w", first, next-1, err)
		}
	}
	return nil
}

// readEntry reads an entry of the chosen log, and compares it with the other servers' copies. Bolt files have no
// checksums for their data, so this is the only way to notice a changed byte.
func (im *importer) readEntry(index uint64) (*raft.Log, error) {
	log, err := im.chosen.log.get(index)
	if err != nil {
		return nil, err
	}
	if log == nil {
		return nil, im.chosen.log.damaged("entry %d cannot be found by its key", index)
	}
	copies := 0
	for _, s := range im.sources {
		other := log
		if s != im.chosen {
			if other, err = s.log.get(index); err != nil {
				return nil, err
			}
		}
		same := other != nil && other.Term == log.Term
		if same && (other.Type != log.Type || !bytes.Equal(other.Data, log.Data) || !bytes.Equal(other.Extensions, log.Extensions)) {
			return nil, fmt.Errorf("%w: entry %d of term %d differs in %s and %s: one file is damaged, or belongs to another cluster; "+
				"compare each with a third server, and leave the wrong one out", ErrDamaged, index, log.Term, im.chosen.log.path, s.log.path)
		}
		if (same || s.snapshot.Index >= index) && slices.Contains(im.voters, s.id) {
			copies++
		}
	}
	if log.Type == raft.LogCommand {
		im.report.Commands++
		if 2*copies <= len(im.voters) {
			im.report.Unconfirmed++
		}
	}
	return log, nil
}

// callFSM turns a panic of the FSM into an error.
func callFSM(call func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("the FSM has panicked: %v", r)
		}
	}()
	return call()
}

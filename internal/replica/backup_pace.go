package replica

import (
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// backupCall is the Completion of a call that requests a snapshot for a backup. Its caller pins the file.
type backupCall struct {
	Completion
	paced bool
}

// ForBackup marks a request for a snapshot as that of a backup.
func ForBackup(done Completion, paced bool) Completion { return backupCall{done, paced} }

func allPaced(calls []Completion) bool {
	return !slices.ContainsFunc(calls, func(c Completion) bool { call, _ := c.(backupCall); return !call.paced })
}

// jobPace throttles a job that writes or reads a whole snapshot. Such jobs embed it.
type jobPace struct {
	paced   bool          // only paced backups need the job
	routine bool          // nobody waits for the job; see design/storage.md#pacing
	paused  time.Duration // the total time for which the job has paused

	onStep func() time.Duration // see SetPacer; nil if the replica runs without a Server
}

// step records progress, and may pause. The job calls it before each read or write.
func (p *jobPace) step() {
	if p.onStep != nil {
		p.paused += p.onStep()
	}
}

func (p *jobPace) pace() *jobPace { return p }

// SetPacer lets the caller throttle a job that writes or reads a whole snapshot, and does nothing for other jobs. The
// job calls the result of newPacer before each read or write, and learns from it for how long it has paused.
func SetPacer(j Job, newPacer func(paced, routine bool) (onStep func() time.Duration)) {
	if long, ok := j.(interface{ pace() *jobPace }); ok {
		p := long.pace()
		p.onStep = newPacer(p.paced, p.routine)
	}
}

// pacedWriteBytes is how much a job writes between two chances to pause.
const pacedWriteBytes = 256 << 10

type pacedWriter struct {
	to   io.Writer
	pace *jobPace
}

// Write implements io.Writer. It splits p, because a state machine may write its whole state in one call.
func (w pacedWriter) Write(p []byte) (written int, err error) {
	for piece := range slices.Chunk(p, pacedWriteBytes) {
		w.pace.step()
		n, err := w.to.Write(piece)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// pacedSnapshots paces the reading of snapshots.
type pacedSnapshots struct {
	persistentlog.Snapshots
	pace *jobPace
}

// Open implements persistentlog.Snapshots.
func (s pacedSnapshots) Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error) {
	file, err := s.Snapshots.Open(meta, offset)
	if err != nil {
		return nil, err
	}
	return pacedReader{file, s.pace}, nil
}

type pacedReader struct {
	io.ReadCloser
	pace *jobPace
}

// Read implements io.Reader.
func (r pacedReader) Read(p []byte) (int, error) {
	r.pace.step()
	return r.ReadCloser.Read(p)
}

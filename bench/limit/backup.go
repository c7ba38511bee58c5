package limit

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"syscall"
)

// answerBytes is the size of a follower's response: a kind and a number. The response to a batch means that the batch and
// all earlier batches are durable.
const answerBytes = 1 + 8

// Backup is one of the two followers. A single goroutine reads, appends and responds. Frames that arrive during a sync
// wait in the socket and share the next sync.
type Backup struct {
	conn        net.Conn
	journal     *journal
	machine     machine
	uncommitted [][]byte // batches that are durable here, but not known to be committed
	first       uint64   // batch number of uncommitted[0]
	spare       [][]byte
	frames      [][]byte
	answers     []byte
}

// OpenBackup opens a backup's log in dir.
func OpenBackup(dir string, options Options) (*Backup, error) {
	j, err := openJournal(dir, options.journalBytes())
	if err != nil {
		return nil, err
	}
	return &Backup{journal: j}, nil
}

// Serve follows the primary until the connection ends, and then closes the log. The primary's end is not an error.
func (b *Backup) Serve(conn net.Conn) (err error) {
	b.conn = conn
	in := bufio.NewReaderSize(conn, 1<<20)
	for err == nil {
		err = b.processFrames(in)
	}
	for _, ended := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.EPIPE, syscall.ECONNRESET} {
		if errors.Is(err, ended) {
			err = nil
		}
	}
	return errors.Join(err, conn.Close(), b.journal.close())
}

// processFrames reads all frames that have arrived, makes the batches durable with one sync, and responds.
func (b *Backup) processFrames(in *bufio.Reader) error {
	frames, answers := b.frames[:0], b.answers[:0]
	first, commit := uint64(0), uint64(0)
	for more := true; more; more = hasWholeFrame(in) {
		frame, err := readFrame(in, b.takeBuffer())
		if err != nil {
			return err
		}
		number := binary.LittleEndian.Uint64(frame[9:])
		if frame[8] == kindConfirm {
			answers = appendAnswer(answers, kindConfirm, number)
			b.spare = append(b.spare, frame)
			continue
		}
		if len(frames) == 0 {
			first = number
		}
		frames, commit = append(frames, frame), binary.LittleEndian.Uint64(frame[17:])
	}
	b.frames, b.answers = frames, answers
	if len(frames) > 0 {
		if err := b.journal.append(frames); err != nil {
			return err
		}
		answers = appendAnswer(answers, kindBatch, first+uint64(len(frames))-1)
	}
	if _, err := b.conn.Write(answers); err != nil {
		return err
	}
	return b.applyCommitted(first, frames, commit)
}

// applyCommitted queues the frames, and applies the queued batches up to commit.
func (b *Backup) applyCommitted(first uint64, frames [][]byte, commit uint64) error {
	if len(frames) == 0 {
		return nil
	}
	if len(b.uncommitted) == 0 {
		b.first = first
	}
	b.uncommitted = append(b.uncommitted, frames...)
	n := 0
	for ; n < len(b.uncommitted) && b.first+uint64(n) <= commit; n++ {
		if err := b.machine.apply(b.uncommitted[n]); err != nil {
			return err
		}
		b.spare = append(b.spare, b.uncommitted[n])
	}
	b.uncommitted = append(b.uncommitted[:0], b.uncommitted[n:]...)
	b.first += uint64(n)
	return nil
}

func (b *Backup) takeBuffer() []byte {
	if n := len(b.spare); n > 0 {
		buf := b.spare[n-1]
		b.spare = b.spare[:n-1]
		return buf
	}
	return nil
}

func appendAnswer(b []byte, kind byte, number uint64) []byte {
	return binary.LittleEndian.AppendUint64(append(b, kind), number)
}

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// All output of the commands passes through these writers, which escape control characters. Keys, values, names and errors come
// from clients and applications, and a control character in them could clear the screen or overwrite the line before.
var (
	// stdout and stderr are for human-readable text. They escape control characters even when writing to a pipe or a file,
	// because that text may reach a terminal later.
	stdout io.Writer = &namingWriter{to: &escapingWriter{to: func() io.Writer { return os.Stdout }}, isTerminal: outputIsTerminal}
	stderr io.Writer = &namingWriter{
		to: &escapingWriter{to: func() io.Writer { return os.Stderr }}, explains: true,
		isTerminal: stderrIsTerminal,
	}
	// dataOut is for output that programs read: values, JSON and backups. It escapes control characters only when writing
	// to a terminal.
	dataOut io.Writer = dataWriter{}
)

type dataWriter struct{}

// Write implements io.Writer.
func (dataWriter) Write(p []byte) (int, error) {
	if isTerminal(os.Stdout) {
		return verbatim(stdout).Write(p)
	}
	return os.Stdout.Write(p)
}

// isTerminal reports whether f is a terminal. Other devices, such as a tape that receives a backup, do not count.
func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

func outputIsTerminal() bool { return isTerminal(os.Stdout) }

func stderrIsTerminal() bool { return isTerminal(os.Stderr) }

// makeOutputPrivate keeps other users out of a file that gets the output. Under the usual umask, a shell lets all read it.
func makeOutputPrivate() error {
	const groupAndOthers = 0o077
	info, err := os.Stdout.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Mode()&groupAndOthers == 0 {
		return err
	}
	return os.Stdout.Chmod(info.Mode() &^ groupAndOthers)
}

// shareStreams gives a child process the standard streams. The child writes to them directly, so its output is not escaped.
func shareStreams(child *exec.Cmd) (outputIsTerminal bool) {
	child.Stdin, child.Stdout, child.Stderr = os.Stdin, os.Stdout, os.Stderr
	return isTerminal(os.Stdout)
}

// outputCheckInterval is how often a waiting command checks whether its output still has a reader.
const outputCheckInterval = 200 * time.Millisecond

// untilOutputCloses returns a context that also ends when standard output is a pipe whose reader has gone. Otherwise
// `oarlock log tail | head -1` would wait until it has something to write.
func untilOutputCloses(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if info, err := os.Stdout.Stat(); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
		output := os.Stdout.Fd()
		go func() {
			for ticks := time.Tick(outputCheckInterval); ctx.Err() == nil; <-ticks {
				if hasLostReader(output) {
					cancel(errors.New("standard output was closed"))
				}
			}
		}()
	}
	return ctx, func() { cancel(nil) }
}

// readAnswer returns the line with which the user answers a prompt. It limits how much it reads, because the input may be
// a large file.
func readAnswer(from io.Reader) (string, error) {
	return bufio.NewReader(io.LimitReader(from, smallfile.ExcerptBytesMax)).ReadString('\n')
}

// escapingWriter escapes terminal control characters and bytes that are not valid UTF-8.
type escapingWriter struct {
	to      func() io.Writer // returns the destination; a function, because tests replace os.Stdout
	mu      sync.Mutex
	pending []byte // an incomplete UTF-8 character; needs no flush, as all output ends with a newline
}

// Write implements io.Writer.
func (w *escapingWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	rest := append(w.pending, p...)
	text := make([]byte, 0, len(rest))
	for len(rest) > 0 && utf8.FullRune(rest) {
		r, size := utf8.DecodeRune(rest)
		switch {
		case r == utf8.RuneError && size == 1, r < ' ' && r != '\n' && r != '\t':
			text = fmt.Appendf(text, `\x%02x`, rest[0])
		case r >= 0x7f && unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp):
			text = fmt.Appendf(text, `\u%04x`, r) // JSON output can contain these characters, and \u escapes keep its meaning.
		default:
			text = append(text, rest[:size]...)
		}
		rest = rest[size:]
	}
	w.pending = append([]byte(nil), rest...)
	if _, err := w.to().Write(text); err != nil {
		return 0, err
	}
	return len(p), nil
}

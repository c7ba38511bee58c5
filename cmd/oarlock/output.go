package main

import (
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
)

// exitMessageWait is how long an exiting process waits for its last line to be written.
const exitMessageWait = 2 * time.Second

// startMessageWait is how long a server waits for its start message to be written.
const startMessageWait = 100 * time.Millisecond

// survivePipeErrors keeps the process running when the reader of its output exits. Only servers call it: any other
// command should end when its output is cut short, as by `| head`.
func survivePipeErrors() {
	// The Go runtime ends the process on a broken pipe at descriptor 1 or 2, unless SIGPIPE is subscribed. The channel
	// is never read, because the failed write reports the same thing. signal.Ignore would also work, but child
	// processes would inherit it.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
}

// printWithin prints a line, and waits at most the given time for the write. A full pipe must block neither a server
// nor the exit of the process.
func printWithin(to io.Writer, wait time.Duration, line string) {
	select {
	case <-chans.Go(func() { fmt.Fprintln(to, line) }):
	case <-time.After(wait):
	}
}

// object is a JSON object. Scripts rely on its keys.
type object = map[string]any

// textOutput returns the destination of a command's sentences and tables, which --json replaces.
func textOutput(asJSON bool) io.Writer {
	if asJSON {
		return io.Discard
	}
	return stdout
}

// noticeOutput is like textOutput, for sentences with warnings that JSON does not replace.
func noticeOutput(asJSON bool) io.Writer {
	if asJSON {
		return stderr
	}
	return stdout
}

func printJSONIf(asJSON bool, value any) error {
	if !asJSON {
		return nil
	}
	return printJSON(value)
}

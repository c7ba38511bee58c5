package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/statetext"
	"github.com/oarlock/oarlock/internal/apply"
)

// stateFiles unpacks backups into files that an operator can compare. The backups themselves always differ, because each
// names its server. NAME.state gets the bytes that the state machine wrote, and NAME.txt gets them as text.
type stateFiles struct {
	report   io.Writer // gets the name of each file
	optional []string  // the names that writeOptionalTexts handles
}

// extract writes the state in NAME.backup. If that is MessagePack, scripts may rely on its text, so a failure to write the
// text is an error too.
func (f *stateFiles) extract(path string) error {
	name := strings.TrimSuffix(path, ".backup")
	err := withFile(path, func(from *io.SectionReader) error {
		return f.create(name+".state", func(to io.Writer) error { return copyState(to, from) })
	})
	if err != nil {
		return err
	}
	var isMessagePack bool
	err = withFile(name+".state", func(state *io.SectionReader) (err error) {
		isMessagePack, err = statetext.IsMessagePack(state)
		return err
	})
	if err != nil {
		return err
	}
	if isMessagePack {
		return f.writeText(name)
	}
	f.optional = append(f.optional, name)
	return nil
}

// writeOptionalTexts writes the texts that extract has left out. They can be several times as large as their states, so
// they come last: they must not take the space of a file without which the command fails.
func (f *stateFiles) writeOptionalTexts(warnings io.Writer) {
	for _, name := range f.optional {
		if err := f.writeText(name); err != nil {
			fmt.Fprintf(warnings, "warning: the state is saved in %s.state, but has no text: %v\n", name, err)
		}
	}
}

// writeText writes nothing for a state in an application's own format.
func (f *stateFiles) writeText(name string) error {
	err := withFile(name+".state", func(state *io.SectionReader) error {
		return f.create(name+".txt", func(to io.Writer) error { return statetext.Write(to, state) })
	})
	if errors.Is(err, statetext.ErrOtherFormat) {
		return nil
	}
	return err
}

// copyState copies the bytes of the state machine out of a backup.
func copyState(to io.Writer, from io.Reader) error {
	r, err := backup.NewReader(bufio.NewReader(from))
	if err != nil {
		return err
	}
	stream := bufio.NewReader(r)
	if _, _, err := apply.ReadHeader(stream); err != nil {
		return err
	}
	_, err = io.Copy(to, stream)
	return err
}

func withFile(path string, read func(*io.SectionReader) error) (err error) {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	return read(io.NewSectionReader(file, 0, info.Size()))
}

// create writes a file that only its owner can read, and reports its name. After an error, it removes the file.
func (f *stateFiles) create(target string, write func(to io.Writer) error) error {
	// Remove target instead of truncating it, because truncating would follow a link.
	if err := os.Remove(target); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	to, err := os.OpenFile(target, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	buffered := bufio.NewWriter(to)
	if err = write(buffered); err == nil {
		err = buffered.Flush()
	}
	if err = errors.Join(err, to.Close()); err != nil {
		return errors.Join(fmt.Errorf("writing %s: %w", target, err), os.Remove(target))
	}
	fmt.Fprintln(f.report, "wrote "+target)
	return nil
}

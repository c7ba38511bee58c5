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
	report   io.Writer   // gets the name of each file
	optional []stateText // those that writeOptionalTexts handles
}

// stateText is a text that can be written from NAME.state.
type stateText struct {
	name   string
	schema []string // the active one, which names the fields of messages
}

// extract writes the state in NAME.backup. If that is MessagePack, scripts may rely on its text, so a failure to write the
// text is an error too.
func (f *stateFiles) extract(path string) error {
	name := strings.TrimSuffix(path, ".backup")
	var schema []string
	err := withFile(path, func(from *io.SectionReader) error {
		return f.create(name+".state", func(to io.Writer) (err error) {
			schema, err = copyState(to, from)
			return err
		})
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
		return f.writeText(stateText{name, schema})
	}
	f.optional = append(f.optional, stateText{name, schema})
	return nil
}

// writeOptionalTexts writes the texts that extract has left out. They can be several times as large as their states, so
// they come last: they must not take the space of a file without which the command fails.
func (f *stateFiles) writeOptionalTexts(warnings io.Writer) {
	for _, text := range f.optional {
		if err := f.writeText(text); err != nil {
			fmt.Fprintf(warnings, "warning: the state is saved in %s.state, but has no text: %v\n", text.name, err)
		}
	}
}

// writeText writes nothing for a state in an application's own format.
func (f *stateFiles) writeText(text stateText) error {
	err := withFile(text.name+".state", func(state *io.SectionReader) error {
		return f.create(text.name+".txt", func(to io.Writer) error { return statetext.Write(to, state, text.schema) })
	})
	if errors.Is(err, statetext.ErrOtherFormat) {
		return nil
	}
	return err
}

// copyState copies the bytes of the state machine out of a backup, and returns their active schema.
func copyState(to io.Writer, from io.Reader) (schema []string, err error) {
	r, err := backup.NewReader(bufio.NewReader(from))
	if err != nil {
		return nil, err
	}
	stream := bufio.NewReader(r)
	header, _, err := apply.ReadHeader(stream)
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(to, stream)
	return header.Rules.Schema, err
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

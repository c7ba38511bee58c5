package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
)

// extractState unpacks NAME.backup into files that an operator can compare. The backups themselves always differ, because
// each names its server. NAME.state gets the bytes that the state machine wrote. NAME.txt gets them as text if they are
// one MessagePack value, as with Model and @replicated.
func extractState(path string, report io.Writer) error {
	name := strings.TrimSuffix(path, ".backup")
	err := convertFile(path, name+".state", report, func(from *bufio.Reader, to io.Writer) error {
		r, err := backup.NewReader(from)
		if err != nil {
			return err
		}
		stream := bufio.NewReader(r)
		if _, _, err := apply.ReadHeader(stream); err != nil {
			return err
		}
		_, err = io.Copy(to, stream)
		return err
	})
	if err != nil {
		return err
	}
	if err := convertFile(name+".state", name+".txt", report, writeValues); !errors.Is(err, errOtherFormat) {
		return err
	}
	return nil
}

// convertFile writes a file that only its owner can read, and reports its name. After an error, it removes the file.
func convertFile(source, target string, report io.Writer, convert func(from *bufio.Reader, to io.Writer) error) (err error) {
	from, err := os.Open(source)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, from.Close()) }()
	// Remove target instead of truncating it, because truncating would follow a link.
	if err := os.Remove(target); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	to, err := os.OpenFile(target, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	buffered := bufio.NewWriter(to)
	if err = convert(bufio.NewReader(from), buffered); err == nil {
		err = buffered.Flush()
	}
	if err = errors.Join(err, to.Close()); err != nil {
		return errors.Join(fmt.Errorf("writing %s: %w", target, err), os.Remove(target))
	}
	fmt.Fprintln(report, "wrote "+target)
	return nil
}

var errOtherFormat = errors.New("the state is not one MessagePack value")

// valueDepthMax bounds the recursion, because a state in another format can look like endlessly nested arrays.
const valueDepthMax = 10_000

// writeValues writes a line "PATH = VALUE" for each value in a MessagePack document, so that diff shows where two
// documents differ. It returns errOtherFormat for any failure other than file I/O.
func writeValues(from *bufio.Reader, to io.Writer) error {
	w := valueWriter{from: from, decoder: msgpack.NewDecoder(from)}
	err := w.walk(0, []byte("state"), func(path []byte, value string) error {
		_, err := fmt.Fprintf(to, "%s = %s\n", path, value)
		return err
	})
	if err == nil {
		if _, err = from.ReadByte(); errors.Is(err, io.EOF) {
			return nil
		}
	}
	if fileErr := new(os.PathError); errors.As(err, &fileErr) {
		return err
	}
	return errOtherFormat
}

type valueWriter struct {
	from    *bufio.Reader // The decoder's input; safe to read directly, as the decoder adds no buffer.
	decoder *msgpack.Decoder
}

// walk reads one value, and calls visit for each leaf in it: a scalar, an empty array or an empty map.
func (w valueWriter) walk(depth int, path []byte, visit func(path []byte, value string) error) error {
	code, err := w.decoder.PeekCode()
	isMap := msgpcode.IsFixedMap(code) || code == msgpcode.Map16 || code == msgpcode.Map32
	length, empty := 0, "[]"
	switch {
	case err != nil:
	case depth > valueDepthMax:
		err = errOtherFormat
	case isMap:
		length, err = w.decoder.DecodeMapLen()
		empty = "{}"
	case msgpcode.IsFixedArray(code) || code == msgpcode.Array16 || code == msgpcode.Array32:
		length, err = w.decoder.DecodeArrayLen()
	default:
		value, err := w.scalar(code)
		if err != nil {
			return err
		}
		return visit(path, value)
	}
	if err == nil && length == 0 {
		return visit(path, empty)
	}
	for i := 0; i < length && err == nil; i++ {
		key := []string{strconv.Itoa(i)}
		if isMap {
			key = nil
			err = w.walk(depth+1, nil, func(_ []byte, part string) error {
				key = append(key, part)
				return nil
			})
		}
		if err == nil {
			err = w.walk(depth+1, fmt.Appendf(path, "[%s]", strings.Join(key, ", ")), visit)
		}
	}
	return err
}

// scalar reads a value that is neither an array nor a map. It does not trust lengths: memory grows only with the bytes
// that are present.
func (w valueWriter) scalar(code byte) (string, error) {
	var kind int8
	var length int
	var err error
	format := "%[2]q"
	switch {
	case msgpcode.IsString(code) || msgpcode.IsBin(code):
		length, err = w.decoder.DecodeBytesLen()
	case msgpcode.IsExt(code):
		kind, length, err = w.decoder.DecodeExtHeader()
		format = "extension %d %q"
	default:
		value, err := w.decoder.DecodeInterface()
		return fmt.Sprint(value), err
	}
	var data strings.Builder
	if err == nil {
		_, err = io.CopyN(&data, w.from, int64(length))
	}
	return fmt.Sprintf(format, kind, data.String()), err
}

package config

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/internal/text/units"
)

// These limits keep a file that was given by mistake from filling the memory or the terminal.
const (
	fileBytesMax = 1 << 20
	// keysMax limits the keys and tables in a file, because the parser's time grows with the square of their number.
	keysMax = 20_000
	// keyBytesMax limits a key with the names of its tables, which every key in them repeats.
	keyBytesMax = 1 << 10
	membersMax  = 1000
	// problemsMax is how many problems an error lists, and problemBytesMax limits the length of each problem's text.
	problemsMax     = 10
	problemBytesMax = 600
)

// readFile reads at most one byte more than Parse accepts, so that Parse can report what kind of file it is.
func readFile(path string) ([]byte, error) {
	content, err := smallfile.Read(path, fileBytesMax)
	if err != nil && !errors.Is(err, smallfile.ErrTooLarge) {
		return nil, fmt.Errorf("config: %w", err)
	}
	return content, nil
}

const otherFileAdvice = "; give the cluster's configuration file, and check the order of the arguments"

// refuseOtherFile returns an error if the content cannot be a configuration.
func refuseOtherFile(content []byte) *Error {
	switch {
	case bytes.HasPrefix(content, []byte("oarbkup")):
		return &Error{Text: "the file is a backup, not a configuration" + otherFileAdvice}
	case bytes.HasPrefix(content, []byte("-----BEGIN ")):
		return &Error{Text: "the file is a certificate or a key, not a configuration" + otherFileAdvice}
	case len(content) > fileBytesMax:
		return &Error{Text: "the file is larger than " + units.FormatSize(fileBytesMax) + ", the limit for a configuration" + otherFileAdvice}
	}
	return nil
}

// refuseCostlyKeys returns an error if the keys of a text would cost far more than its size. It leaves a syntax error to
// the strict parser.
func refuseCostlyKeys(text []byte) *Error {
	tooMany := &Error{Text: fmt.Sprintf("the file has more than %d keys and tables, the limit for a configuration%s", keysMax, otherFileAdvice)}
	if bytes.Count(text, []byte("="))+bytes.Count(text, []byte("[")) > keysMax { // Even the syntax tree recurses into these.
		return tooMany
	}
	var parser unstable.Parser
	var size keySizes
	parser.Reset(text)
	for tableBytes := 0; parser.NextExpression(); {
		if expression := parser.Expression(); expression.Kind == unstable.KeyValue {
			size.addValue(expression, tableBytes)
		} else {
			tableBytes = size.addKey(expression, 0)
		}
	}
	switch {
	case size.count > keysMax:
		return tooMany
	case size.bytesMax > keyBytesMax:
		return &Error{Text: fmt.Sprintf("a key has more than %d bytes with the names of its tables, the limit for a configuration", keyBytesMax)}
	}
	return nil
}

// keySizes measures the keys of a file. Each part of a dotted key counts, because it makes a table.
type keySizes struct{ count, bytesMax int }

// addKey adds the key of a table or an assignment, and returns its whole length.
func (s *keySizes) addKey(n *unstable.Node, outerBytes int) (length int) {
	length = outerBytes
	for part := n.Key(); part.Next(); {
		s.count++
		length += len(part.Node().Data) + len(".")
	}
	s.bytesMax = max(s.bytesMax, length-len("."))
	return length
}

// addValue adds the keys in an assignment or a value.
func (s *keySizes) addValue(n *unstable.Node, outerBytes int) {
	if n.Kind == unstable.KeyValue {
		s.addValue(n.Value(), s.addKey(n, outerBytes))
		return
	}
	for child := n.Children(); child.Next(); {
		s.addValue(child.Node(), outerBytes)
	}
}

func tooManyMembers(path string, members int) error {
	return &Error{File: path, Key: "member", Text: fmt.Sprintf("there are %d members, but the limit is %d", members, membersMax)}
}

// quotedText matches the output of %q.
var quotedText = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// shorten limits how much of a file an error reveals. It keeps only the first problemsMax problems, and truncates the
// text that each quotes from the file.
func shorten(path string, err error) error {
	problems := flatten(err)
	if more := len(problems) - problemsMax; more > 0 {
		problems = append(problems[:problemsMax], &Error{File: path, Text: fmt.Sprintf("further problems, not shown: %d", more)})
	}
	for _, problem := range problems {
		if one := (*Error)(nil); errors.As(problem, &one) {
			one.Key = smallfile.Excerpt(one.Key)
			one.Text = smallfile.FirstLine(quotedText.ReplaceAllStringFunc(one.Text, shortenQuoted), problemBytesMax)
		}
	}
	if len(problems) == 1 {
		return problems[0]
	}
	return errors.Join(problems...)
}

func shortenQuoted(quoted string) string {
	if text, err := strconv.Unquote(quoted); err == nil && smallfile.Excerpt(text) != text {
		return strconv.Quote(smallfile.Excerpt(text))
	}
	return quoted
}

// flatten returns the errors that errors.Join has combined.
func flatten(err error) (all []error) {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	for _, one := range joined.Unwrap() {
		all = append(all, flatten(one)...)
	}
	return all
}

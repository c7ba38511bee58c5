package config

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/internal/text/units"
)

// These limits keep a file that was given by mistake from filling the memory or the terminal.
const (
	fileBytesMax = 1 << 20
	// assignmentsMax limits the equals signs and brackets in a file, because the parser's time grows with the square
	// of the number of keys.
	assignmentsMax = 20_000
	membersMax     = 1000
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

// refuseOtherFile returns an error if the content cannot be a configuration.
func refuseOtherFile(content []byte) *Error {
	const advice = "; give the cluster's configuration file, and check the order of the arguments"
	switch {
	case bytes.HasPrefix(content, []byte("oarbkup")):
		return &Error{Text: "the file is a backup, not a configuration" + advice}
	case bytes.HasPrefix(content, []byte("-----BEGIN ")):
		return &Error{Text: "the file is a certificate or a key, not a configuration" + advice}
	case len(content) > fileBytesMax:
		return &Error{Text: "the file is larger than " + units.FormatSize(fileBytesMax) + ", the limit for a configuration" + advice}
	case bytes.Count(content, []byte("="))+bytes.Count(content, []byte("[")) > assignmentsMax:
		return &Error{Text: fmt.Sprintf("the file has more than %d keys and tables, the limit for a configuration%s", assignmentsMax, advice)}
	}
	return nil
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

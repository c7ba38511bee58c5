package certs

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"net"
	"regexp"
	"strings"

	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/text/textfile"
)

const (
	serialPrefix = "serial="
	// serialBitsMax is the size limit of a serial number (RFC 5280, section 4.1.2.2).
	serialBitsMax = 160
)

// revokedList is the parsed file of revoked names. A value is immutable.
type revokedList struct {
	names   map[string]bool // what each line names, normalized by canonicalName
	serials map[string]bool // the serial numbers that lines with a bare number also stand for, in the same form
	counts  map[string]int  // for each of both, the number of its lines
	lines   []string        // the valid lines, in lower case and without comments
	badLine error           // describes the first invalid line; the valid lines still apply
	doubt   string          // describes the first valid line that may not revoke what its author meant
	files   []fileLine      // the lines that look like the file name of a client's certificate
}

// ClientFilePrefix precedes a client's name in the names of the files that `oarlock certs` writes.
const ClientFilePrefix = "client-"

// fileLine is a line that consists of ClientFilePrefix and a name.
type fileLine struct {
	number int
	name   string
}

func (l revokedList) has(name string) bool {
	name = strings.ToLower(name)
	return l.names[name] || l.serials[name]
}

// withTokens adds a result of parseRevokedTokens to a list that is not yet in use.
func (l revokedList) withTokens(other revokedList) revokedList {
	maps.Copy(l.names, other.names)
	for name, count := range other.counts {
		l.counts[name] += count
	}
	l.lines, l.badLine = append(l.lines, other.lines...), cmp.Or(l.badLine, other.badLine)
	return l
}

var (
	comment = regexp.MustCompile(`(^|\s)#.*`)
	// nameLabel matches what openssl prints before a name.
	nameLabel = regexp.MustCompile(`^((dns|uri|email|ip|ip address):|(subject=\s*/?)?cn\s*=)\s*`)
	serial    = regexp.MustCompile(`^serial( number)?\s*[=:]\s*(0x)?`)
	// severalNames matches a whole subject or a whole list of alternative names.
	severalNames = regexp.MustCompile(`^subject=|,\s*((dns|uri|email|ip|ip address):|[a-z]+\s*=)`)
	serverURI    = regexp.MustCompile(`^oarlock://.*/server$`)
	// bareNumber matches at least 16 digits, as one word or in pairs. A shorter number is too likely to be a name.
	bareNumber = regexp.MustCompile(`^((0x)?[0-9a-f]{16,}|[0-9a-f]{2}([: -][0-9a-f]{2}){7,})$`)

	// joinedLines matches what `openssl x509 -serial >>FILE` makes of a last line that lacks its line break.
	joinedLines = regexp.MustCompile(`[^\s#]serial=[0-9a-f]+(\s|$)`)
	longDecimal = regexp.MustCompile(`^serial=[0-9]{32,}$`)
	// usualName matches a single word, a host name, a mail address or a URI.
	usualName = regexp.MustCompile(`^((\*\.)?[\pL\pN_.@+-]+|[a-z][a-z0-9+.-]*:[^\s,]+)$`)
	// numberOrFile matches those usual names that are more likely a serial number or the name of a file.
	numberOrFile = regexp.MustCompile(`^([0-9]+|0x[0-9a-f]+|[0-9a-f]{8,}|[0-9a-f]{2}(:[0-9a-f]{2})+|.*\.(crt|pem|key))$`)
)

// decodeRevoked returns the text of the file. A line that a shell has appended to UTF-16 is valid there, and would silently
// revoke nothing. Each pair of its bytes becomes a character from U+0900 on, so those need UTF-8.
func decodeRevoked(path string, content []byte) ([]byte, error) {
	text, err := textfile.Decode(content)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	mayBeAppended := func(r rune) bool { return r >= '\t'<<8 && r != '\ufeff' }
	if textfile.IsUTF16(content) && bytes.ContainsFunc(text, mayBeAppended) {
		return nil, fmt.Errorf("%s: the file is in UTF-16, but a part may be in UTF-8; save all of it as UTF-8", path)
	}
	return text, nil
}

// nameLine returns the subject of a message about a line. An argument of the command has no path.
func nameLine(path string, index int) string {
	if path == "" {
		return "the name"
	}
	return fmt.Sprintf("%s:%d: the line", path, index+1)
}

// IsServerURI reports whether a URI in a certificate marks a server of any cluster.
func IsServerURI(uri string) bool { return serverURI.MatchString(uri) }

func splitLines(content string) []string {
	return strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n", "\ufeff", "").Replace(content), "\n")
}

// parseRevokedTokens is parseRevoked for a server with a secret. A whole token stands for its name. The list keeps only
// names, because other servers copy it.
func parseRevokedTokens(path, content string) revokedList {
	l := revokedList{names: make(map[string]bool), counts: make(map[string]int)}
	for i, line := range splitLines(content) {
		text := strings.Trim(strings.TrimSpace(comment.ReplaceAllString(line, "")), `"`)
		names := secret.NamesOfTokens(text)
		if secret.IsName(text) {
			names = []string{text}
		}
		if len(names) == 0 && text != "" && l.badLine == nil {
			l.badLine = fmt.Errorf("%s revokes nothing: write one client's name, as it was given to "+
				"`oarlock secret --client`; only a rotation ends the secret itself", nameLine(path, i))
		}
		for _, name := range names {
			name = strings.ToLower(name)
			l.names[name], l.lines = true, append(l.lines, name)
			l.counts[name]++
		}
	}
	return l
}

func parseRevoked(path, content string) revokedList {
	l := revokedList{names: make(map[string]bool), serials: make(map[string]bool), counts: make(map[string]int)}
	for i, line := range splitLines(strings.ToLower(content)) {
		text := strings.TrimSpace(comment.ReplaceAllString(line, ""))
		name, err := canonicalName(text)
		if err != nil {
			if l.badLine == nil {
				l.badLine = fmt.Errorf("%s revokes nothing: %w", nameLine(path, i), err)
			}
			continue
		}
		if name != "" {
			l.names[name], l.lines = true, append(l.lines, text)
			l.counts[name]++
		}
		if client, ok := strings.CutPrefix(name, ClientFilePrefix); ok && !nameLabel.MatchString(text) {
			l.files = append(l.files, fileLine{i + 1, client})
		}
		serials := bareSerials(strings.Trim(text, `"`))
		for _, number := range serials {
			l.serials[number] = true
			l.counts[number]++
		}
		// The note quotes no line, because every client that may read can see the status.
		if doubt := doubtAbout(line, text, name, len(serials) > 0); doubt != "" && l.doubt == "" {
			l.doubt = fmt.Sprintf("%s may not revoke what you meant: %s", nameLine(path, i), doubt)
		}
	}
	return l
}

// canonicalName returns the name in the text of a line, which is in lower case and has no comment.
func canonicalName(text string) (string, error) {
	name := strings.Trim(nameLabel.ReplaceAllString(text, ""), `"`)
	switch {
	case serial.MatchString(name):
		number, ok := new(big.Int).SetString(strings.ReplaceAll(serial.ReplaceAllString(name, ""), ":", ""), 16)
		if !ok {
			return "", errors.New("write the serial number in hexadecimal, as `openssl x509 -noout -serial` prints it")
		}
		return serialPrefix + number.Text(16), nil
	case name == AnyClient || IsServerURI(name):
		return "", errors.New("it would shut out every server; write the common name or the serial number of one certificate")
	case strings.HasPrefix(name, "-----") || severalNames.MatchString(name):
		return "", errors.New("write one name or serial number on each line")
	}
	if ip := net.ParseIP(name); ip != nil {
		return ip.String(), nil
	}
	return name, nil
}

// bareSerials returns the serial numbers that a number without a label may stand for. Some tools print it in decimal.
func bareSerials(text string) (serials []string) {
	if !bareNumber.MatchString(text) {
		return nil
	}
	hexadecimal := strings.NewReplacer("0x", "", ":", "", " ", "", "-", "").Replace(text)
	for base, digits := range map[int]string{16: hexadecimal, 10: text} {
		if number, ok := new(big.Int).SetString(digits, base); ok && number.BitLen() <= serialBitsMax {
			serials = append(serials, serialPrefix+number.Text(16))
		}
	}
	return serials
}

// doubtAbout returns why a valid line looks like a mistake, or "". A label states that the rest of the line is a name.
func doubtAbout(line, text, name string, isSerial bool) string {
	switch {
	case joinedLines.MatchString(line):
		return `put a line break before "serial="`
	case longDecimal.MatchString(name):
		return "the number after the label counts as hexadecimal; write a decimal number without a label"
	case name == "" || isSerial || strings.HasPrefix(name, serialPrefix) || nameLabel.MatchString(text) || net.ParseIP(name) != nil:
		return ""
	case !usualName.MatchString(name) || numberOrFile.MatchString(name):
		return `it counts as a single name; write "serial=" before a serial number in hexadecimal, or "CN=" before a name`
	}
	return ""
}

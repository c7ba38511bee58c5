// Package secret derives mutual TLS 1.3 from one random line of text. Each side presents a certificate that it has signed
// itself, and the other side compares the key with the one that it expects (design/clients.md#the-secret).
package secret

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

const (
	secretPrefix = "oarlock-secret-"
	tokenPrefix  = "oarlock-token-"
	keyLabel     = "oarlock 1 " // begins the info of every derived key

	rootBytes  = 32
	tokenBytes = ed25519.SeedSize + ed25519.PublicKeySize
	idBytes    = 8
	// valuesMax allows for the new and the old value of a rotation.
	valuesMax = 2
)

var (
	encoding = base64.RawURLEncoding.Strict()
	// clientName admits only names that need no quoting in a shell, in [rights] and in a list of revocations.
	clientName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$`)
)

// ErrToken reports that a client's token was given where the secret is needed.
var ErrToken = errors.New("a client's token cannot stand in for the secret")

// Text is the line of a secret or a token in a program's options. Packages fmt and slog do not show it.
type Text string

// Format implements fmt.Formatter.
func (t Text) Format(state fmt.State, _ rune) {
	if t != "" {
		_, _ = io.WriteString(state, "(hidden)") // A Formatter cannot report errors.
	}
}

// LogValue implements slog.LogValuer.
func (t Text) LogValue() slog.Value { return slog.StringValue(fmt.Sprint(t)) }

// Secret holds the servers' secret or a client's token. During a rotation, it holds two of the same kind. It is immutable.
type Secret struct {
	values []value
	source string // where the text comes from, for errors
	// path is that of the secret's file, and revoked that of the revoked names beside it. Both are "" if the text is not from a file.
	path, revoked string
}

// value is one secret or one token.
type value struct {
	root        []byte // nil for a token
	name        string // the certificate's common name
	key         ed25519.PrivateKey
	servers     ed25519.PublicKey
	certificate tls.Certificate // for calls
}

// New returns the text of a new secret.
func New() string {
	root := make([]byte, rootBytes)
	_, _ = rand.Read(root) // rand.Read never returns an error.
	return encode(secretPrefix, root)
}

func encode(head string, payload []byte) string {
	checksum := crc32.ChecksumIEEE(append([]byte(head), payload...))
	return head + encoding.EncodeToString(binary.BigEndian.AppendUint32(slices.Clone(payload), checksum))
}

// decode reverses encode for a payload of the given size. It reports whether the text is intact.
func decode(text string, size int) (head string, payload []byte, intact bool) {
	at := len(text) - encoding.EncodedLen(size+crc32.Size)
	if at < 0 {
		return "", nil, false
	}
	decoded, err := encoding.DecodeString(text[at:])
	if err != nil || len(decoded) < size {
		return "", nil, false
	}
	return text[:at], decoded[:size], encode(text[:at], decoded[:size]) == text
}

// Parse accepts only text from New or Token: whoever connects sees the public key, and could guess a password offline. source
// names the origin of the text. No error quotes the text.
func Parse(text, source string) (*Secret, error) {
	s := &Secret{source: source}
	lines := strings.Split(strings.TrimRight(text, "\r\n"), "\n")
	for i, line := range lines {
		where := source
		if len(lines) > 1 {
			where = fmt.Sprintf("line %d of %s", i+1, source)
		}
		if joinedComment.MatchString(line) {
			return nil, fmt.Errorf("%s has a secret at the end of a comment; put a line break before that secret", where)
		}
		lines[i], _, _ = strings.Cut(line, "#")
		if err := s.parseLine(lines[i], where); err != nil {
			return nil, err
		}
	}
	if len(s.values) > 0 && slices.ContainsFunc(strings.Split(strings.Join(lines, " "), ","), isBlank) {
		return nil, fmt.Errorf("%s has nothing on one side of a comma; give both the new and the old value, or remove the comma", source)
	}
	switch count := len(s.values); {
	case count == 0:
		return nil, fmt.Errorf("%s is empty; it must be the line from `oarlock secret`", source)
	case count > valuesMax:
		return nil, fmt.Errorf("%s has %d values; keep one, or the new and the old one during a rotation", source, count)
	case s.values[0].isToken() != s.values[count-1].isToken():
		return nil, fmt.Errorf("%s has a secret and a token; give a server only secrets, and a client only tokens", source)
	}
	return s, nil
}

var (
	// valueStart matches the beginning of a value, which follows another at once if that one's file lacked its last line break.
	valueStart = regexp.MustCompile(secretPrefix + `|` + tokenPrefix)
	// joinedComment matches a value that has followed a comment in the same way.
	joinedComment = regexp.MustCompile(`#.*[^\s#,"'](` + valueStart.String() + `)[\w.@-]{40}`)
)

func isSeparator(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune(`,"'`, r) }

func isBlank(text string) bool { return strings.TrimFunc(text, isSeparator) == "" }

// parseLine adds the values in a line without a comment.
func (s *Secret) parseLine(line, where string) (err error) {
	var words []string
	for word := range strings.FieldsFuncSeq(line, isSeparator) {
		if _, intact := parseValue(word); !intact { // A client's name may end with the beginning of a value.
			word = valueStart.ReplaceAllString(word, " $0")
		}
		words = append(words, strings.Fields(word)...)
	}
	for _, word := range words {
		v, intact := parseValue(word)
		if !intact {
			return fmt.Errorf("%s is cut, changed or not a secret; it must be a whole line from `oarlock secret`, "+
				"and cannot be a password", where)
		}
		if v.certificate, err = v.sign(nil); err != nil {
			return fmt.Errorf("%s: %w", where, err)
		}
		s.values = append(s.values, v)
	}
	return nil
}

func parseValue(text string) (_ value, intact bool) {
	if head, root, ok := decode(text, rootBytes); ok && head == secretPrefix {
		key := derive(root, "server")
		return value{root: root, name: serversName, key: key, servers: publicOf(key)}, true
	}
	head, keys, ok := decode(text, tokenBytes)
	name, isToken := strings.CutPrefix(strings.TrimSuffix(head, "-"), tokenPrefix)
	if !ok || !isToken || !clientName.MatchString(name) {
		return value{}, false
	}
	return value{name: name, key: ed25519.NewKeyFromSeed(keys[:ed25519.SeedSize]), servers: keys[ed25519.SeedSize:]}, true
}

func derive(root []byte, purpose string) ed25519.PrivateKey {
	seed, err := hkdf.Key(sha256.New, root, nil, keyLabel+purpose, ed25519.SeedSize)
	if err != nil {
		panic(err) // Only the sizes can be wrong, and they are constant.
	}
	return ed25519.NewKeyFromSeed(seed)
}

func publicOf(key ed25519.PrivateKey) ed25519.PublicKey {
	return ed25519.PublicKey(key[ed25519.SeedSize:])
}

func (v value) isToken() bool { return v.root == nil }

// A Kind is the kind of a token. Only the servers can tell it, because only the derivation of the key differs.
type Kind string

// The kinds of tokens. Their values are part of the derivation.
const (
	Limited Kind = "writer" // reads and writes
	Admin   Kind = "client" // has every right
)

func (v value) clientKey(name string, kind Kind) ed25519.PrivateKey {
	return derive(v.root, string(kind)+" "+name)
}

// id names the secret in public. A secret and its tokens have the same id.
func (v value) id() string {
	sum := sha256.Sum256(v.servers)
	return hex.EncodeToString(sum[:idBytes])
}

// Format implements fmt.Formatter. It shows no key.
func (s *Secret) Format(state fmt.State, verb rune) { Text(s.source).Format(state, verb) }

// IDs returns the public names of the secrets.
func (s *Secret) IDs() (ids []string) {
	for _, v := range s.values {
		ids = append(ids, v.id())
	}
	return ids
}

// RefuseToken returns an error that matches ErrToken if s is a client's token. s may be nil.
func (s *Secret) RefuseToken() error {
	if s == nil || !s.values[0].isToken() {
		return nil
	}
	return fmt.Errorf("%w: %s is the token of %q; use the servers' line, which begins with %q", ErrToken, s.source, s.values[0].name, secretPrefix)
}

// Token returns the text with which the named client connects. It has one token for each secret.
func (s *Secret) Token(name string, kind Kind) (string, error) {
	if err := s.RefuseToken(); err != nil {
		return "", err
	}
	if !IsName(name) {
		return "", errors.New("a client's name must begin with a letter or a digit, have at most 64 letters, digits and . _ @ -, " +
			"and not look like a secret or a token")
	}
	var tokens []string
	for _, v := range s.values {
		tokens = append(tokens, encode(tokenPrefix+name+"-", slices.Concat(v.clientKey(name, kind).Seed(), []byte(v.servers))))
	}
	return strings.Join(tokens, ","), nil
}

// IsName reports whether a client can have the name. No name looks like a secret or a token, not even like a cut one.
func IsName(name string) bool {
	lower := strings.ToLower(name)
	return clientName.MatchString(name) && !strings.Contains(lower, secretPrefix) && !strings.Contains(lower, tokenPrefix)
}

// NamesOfTokens returns the clients' names if text consists of intact tokens, and otherwise nil.
func NamesOfTokens(text string) (names []string) {
	if s, err := Parse(text, ""); err == nil && s.values[0].isToken() {
		for _, v := range s.values {
			names = append(names, v.name)
		}
	}
	return names
}

// quoted matches what is probably a secret or a token, even a cut one. A file named after them is shorter.
var quoted = regexp.MustCompile(`(` + secretPrefix + `|` + tokenPrefix + `[A-Za-z0-9._@-]+-)[A-Za-z0-9_-]{40}`)

// IsQuotedIn reports whether a path or a name contains a secret or a token, and so must be neither printed nor saved.
func IsQuotedIn(text string) bool { return quoted.MatchString(text) }

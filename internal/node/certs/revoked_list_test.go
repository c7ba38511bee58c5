package certs

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// The parser of release 0.6.0. Operators rely on each line that it understands, so never change this copy.
var (
	releasedLineEnd = regexp.MustCompile(`\r\n|\r|\n`)
	releasedComment = regexp.MustCompile(`(^|\s)#.*`)
	releasedLabel   = regexp.MustCompile(`^((dns|uri|email|ip|ip address):|(subject=\s*/?)?cn\s*=)\s*`)
	releasedSerial  = regexp.MustCompile(`^serial( number)?\s*[=:]\s*(0x)?`)
	releasedInvalid = regexp.MustCompile(`^\*$|^oarlock://.*/server$|^-----|^subject=|,\s*((dns|uri|email|ip|ip address):|[a-z]+\s*=)`)
)

func releasedName(line string) (text, name string, valid bool) {
	text = strings.ToLower(strings.TrimSpace(releasedComment.ReplaceAllString(line, "")))
	name = strings.Trim(releasedLabel.ReplaceAllString(text, ""), `"`)
	if releasedSerial.MatchString(name) {
		number, ok := new(big.Int).SetString(strings.ReplaceAll(releasedSerial.ReplaceAllString(name, ""), ":", ""), 16)
		return text, "serial=" + number.Text(16), ok
	}
	if ip := net.ParseIP(name); ip != nil {
		name = ip.String()
	}
	return text, name, !releasedInvalid.MatchString(name)
}

// printsNumber reports whether text is a way to print the number with at least 16 digits. It parses nothing.
func printsNumber(text string, number *big.Int) bool {
	for digits := 16; digits <= len(text); digits++ {
		hexadecimal := fmt.Sprintf("%0*x", digits, number)
		if text == hexadecimal || text == "0x"+hexadecimal || text == fmt.Sprintf("%0*d", digits, number) ||
			len(hexadecimal)%2 == 0 && strings.NewReplacer("-", ":", " ", ":").Replace(text) == inPairs(hexadecimal, ":") {
			return true
		}
	}
	return false
}

func inPairs(digits, separator string) string {
	var pairs []string
	for pair := range slices.Chunk([]byte(digits), 2) {
		pairs = append(pairs, string(pair))
	}
	return strings.Join(pairs, separator)
}

func TestListRevokesWhatItDidInTheReleaseAndTheSerialsOfBareNumbers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var certificates []*x509.Certificate
		words := []string{"", "*", "10.0.0.1", "::ffff:10.0.0.1", ServerURI(testCluster), "-----BEGIN", "a, CN=b", "xyz"}
		for range 3 {
			size := rapid.SampledFrom([]int{1, 6, 7, 8, 9, 16, 20}).Draw(t, "size")
			raw := rapid.SliceOfN(rapid.Byte(), size, size).Draw(t, "serial")
			c := &x509.Certificate{SerialNumber: new(big.Int).SetBytes(raw)}
			digits := fmt.Sprintf("%X", raw)
			words = append(words, digits, "00"+digits, "0x"+digits, c.SerialNumber.Text(16), c.SerialNumber.Text(10), digits[1:],
				inPairs(digits, ":"), inPairs(digits, " "), inPairs(digits, "-"), "laptop", "The Laptop", "İ")
			c.Subject = pkix.Name{CommonName: rapid.SampledFrom(words[7:]).Draw(t, "name")}
			certificates = append(certificates, c)
		}
		certificates[0].IPAddresses = []net.IP{net.IPv4(10, 0, 0, 1)}
		pick := func(from ...string) string { return rapid.SampledFrom(from).Draw(t, "part") }
		content := pick("", "\ufeff")
		for range rapid.IntRange(1, 4).Draw(t, "lines") {
			quote := pick("", "", "", `"`)
			content += pick("", "", "", " \t", "serial=", "Serial Number: ", "CN = ", "DNS:", "subject=", "#") + quote + pick(words...) + quote +
				pick("", "", " ", " # leaked", "#1") + pick("\n", "\n", "\r\n", "\r", "")
		}
		for _, list := range append(words, content) {
			requireReleasedEffect(t, list, certificates)
		}
	})
}

func requireReleasedEffect(t *rapid.T, content string, certificates []*x509.Certificate) {
	r := newRevocations("list")
	r.activate(parseRevoked("list", content))
	lines := releasedLineEnd.Split(strings.TrimPrefix(content, "\ufeff"), -1)
	for _, c := range certificates {
		names := append(clientNames(c), strings.ToLower(c.Subject.CommonName), "serial="+c.SerialNumber.Text(16))
		revoked := slices.ContainsFunc(lines, func(line string) bool {
			text, name, valid := releasedName(line)
			return valid && name != "" && slices.Contains(names, name) || printsNumber(strings.Trim(text, `"`), c.SerialNumber)
		})
		require.Equal(t, revoked, r.check([]*x509.Certificate{c}) != nil, "%q, serial %x, list %q", c.Subject.CommonName, c.SerialNumber, content)
	}
	invalid := slices.IndexFunc(lines, func(line string) bool {
		_, _, valid := releasedName(line)
		return !valid
	})
	if invalid < 0 {
		require.NoError(t, r.list.badLine, "a new problem would fire alerts")
	} else {
		require.ErrorContains(t, r.list.badLine, fmt.Sprintf("list:%d:", invalid+1))
	}
}

func TestOnlyADoubtfulLineGetsANote(t *testing.T) {
	const number = "4F1A9C0277D3E5B86A01"
	for want, lines := range map[string][]string{
		"": {
			"", "laptop", "db1", "münchen", "ops@shop.example", "*.oarlock", "spiffe://shop/ops", "app:ops", "10.0.0.1", "fe80::1",
			"CN=John Smith", "CN=1000", "serial=1000", "serial=" + number + " # issued a.crt", `"serial=` + number + `"`, number,
			inPairs(number, " "), "#serial=" + number, "# serial=" + number, "laptop # (serial=" + number + ")",
		},
		"put a line break": {
			"laptopserial=" + number, "DNS:laptopserial=" + number, "# leakedserial=" + number + " # issued a.crt",
			number + " # leakedserial=" + number,
		},
		"counts as hexadecimal": {"Serial Number: " + strings.Repeat("1234567890", 4)},
		"counts as a single name": {
			"laptop contractor", "laptop,contractor", "client-*", "tls/client-laptop.crt", "client-laptop.crt", "1000", "0x1000",
			"4f:1a", "4F1A9C02", "SHA1 Fingerprint=" + inPairs(number, ":"), strings.Repeat(number, 3), "\u200e" + number, "sn=" + number,
		},
	} {
		for _, line := range lines {
			list := parseRevoked("list", "contractor\n"+line)
			require.NoError(t, list.badLine, line)
			if want == "" {
				require.Empty(t, list.doubt, line)
				continue
			}
			require.Regexp(t, "^list:2: .*"+want, list.doubt, line)
			require.NotContains(t, list.doubt, "laptop", "readers see the note")
		}
	}
}

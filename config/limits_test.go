package config

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/raft"
)

func TestOtherFilesAreRefusedWithoutBeingQuoted(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	for want, c := range map[string]struct {
		content string
		size    int64
	}{
		"is a backup":                {"oarbkup\x01secret\xff", 1 << 34},
		"is a certificate or a key":  {"-----BEGIN PRIVATE KEY-----\nsecret\n", 0},
		"is not text":                {"\x7fELF\x02\x00secret", 0},
		"is not UTF-8":               {"\x1f\x8b\x08\x00secret", 0},
		"20000 keys and tables":      {strings.Repeat("secret = [{a"+strings.Repeat(".a", 300)+" = 1}]\n", 100), 0},
		"keys and tables, the limit": {"[secret" + strings.Repeat(".a", keysMax) + "]", 0},
		"a key has more than 1024":   {"[" + strings.Repeat("secret", 100) + "]\n" + strings.Repeat("secret", 100) + " = 1", 0},
		"is larger than 1 MiB":       {"secret", 1 << 34},
		"more than 20000 keys":       {"secret = " + strings.Repeat("[", 500_000), 0},
	} {
		require.NoError(t, os.WriteFile(path, []byte(c.content), 0o600))
		require.NoError(t, os.Truncate(path, max(c.size, int64(len(c.content)))))
		_, err := Load(path)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, err, path)
		require.NotContains(t, err.Error(), "secret")
	}
}

func TestLargestClusterFitsIntoAFileAndOneMoreMemberIsRefused(t *testing.T) {
	c, err := Generate(1, "data", 1)
	require.NoError(t, err)
	c.Insecure = true
	add := func() string {
		id := len(c.Members) + 1
		host := fmt.Sprintf("oarlock-%d.oarlock.production.svc.cluster.local", id)
		c.Members = append(c.Members, Member{
			ID: raft.ServerID(id), Address: host + ":1", ClientAddress: host + ":2", Listen: ":1", Data: "/var/lib/oarlock", Priority: 1,
		})
		return host
	}
	parse := func() error {
		var text strings.Builder
		require.NoError(t, c.Encode(&text))
		_, err := Parse("c.toml", []byte(text.String()))
		return err
	}
	for len(c.Members) < membersMax {
		add()
	}
	require.NoError(t, parse())
	add()
	require.EqualError(t, parse(), "config: c.toml: member: there are 1001 members, but the limit is 1000")
	require.ErrorContains(t, c.Validate(), "the limit is 1000")
}

// Each line of a value carries its own mark, so the marks in a problem show which lines it has quoted.
func TestEachProblemQuotesAtMostTheStartOfOneLine(t *testing.T) {
	mark := regexp.MustCompile(`line[0-9]+x`)
	keys := append(keyNames(), "unknown")
	rapid.Check(t, func(t *rapid.T) {
		var file strings.Builder
		marks := 0
		text := func() string {
			marks++
			fill := rapid.SampledFrom([]string{"a", "é", " ", ":", "="}).Draw(t, "fill")
			return fmt.Sprintf("line%dx%s", marks, strings.Repeat(fill, rapid.SampledFrom([]int{0, 5, 3000}).Draw(t, "length")))
		}
		member := "[[member]]\nid = 1\n"
		for _, key := range rapid.SliceOfNDistinct(rapid.SampledFrom(keys), 1, 20, rapid.ID).Draw(t, "keys") {
			value := rapid.SampledFrom([]func() string{
				func() string { return `"` + text() + `"` },
				func() string { return `"""` + text() + "\n" + text() + "\n" + text() + `"""` },
			}).Draw(t, "form")()
			if name, ok := strings.CutPrefix(key, "member."); !ok {
				fmt.Fprintf(&file, "%s = %s\n", key, value)
			} else if name != "id" {
				member += name + " = " + value + "\n"
			}
		}
		file.WriteString(member + rapid.SampledFrom([]string{"", "", "", `"` + text() + `" = 1`, text(), text() + "\xff"}).Draw(t, "end"))
		_, err := Parse("c.toml", []byte(file.String()))
		require.Error(t, err, "the file has no valid cluster id")
		problems := strings.Split(err.Error(), "\n")
		require.LessOrEqual(t, len(problems), problemsMax+1)
		for _, problem := range problems {
			require.True(t, strings.HasPrefix(problem, "config: c.toml"), problem)
			require.Less(t, len(problem), 800)
			for _, found := range mark.FindAllString(problem, -1) {
				require.Equal(t, mark.FindString(problem), found, problem)
			}
		}
	})
}

func FuzzErrorOfAnyFileIsShort(f *testing.F) {
	f.Add([]byte(threeMemberFile), []byte("\xff"), uint16(5000))
	f.Add([]byte("a = "), []byte("{a="), uint16(5000))
	f.Add([]byte("[log]\nkind = '"), []byte("x"), uint16(5000))
	f.Fuzz(func(t *testing.T, start, repeated []byte, times uint16) {
		content := string(start) + strings.Repeat(string(repeated[:min(len(repeated), 20)]), int(times))
		if _, err := Parse("c.toml", []byte(content)); err != nil {
			require.Less(t, len(err.Error()), 800*len(flatten(err)))
			require.LessOrEqual(t, strings.Count(err.Error(), "\n"), problemsMax)
		}
	})
}

package shell

import (
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShellPassesEveryWordUnchanged(t *testing.T) {
	sh, err := exec.LookPath("sh")
	if err != nil {
		t.Skip("this test needs sh")
	}
	alphabet, random := []rune("qé1 \t\n'\"`$&;|<>()*?[]{}#~!\\^_@%+=:,./-"), rand.New(rand.NewPCG(1, 2))
	script, want := `printf '%s\0'`, []string{}
	for range 3000 {
		word := make([]rune, random.IntN(5))
		for i := range word {
			word[i] = alphabet[random.IntN(len(alphabet))]
		}
		script, want = script+" "+Word(string(word)), append(want, string(word))
	}
	command := exec.CommandContext(t.Context(), sh, "-c", script)
	command.Dir = t.TempDir()
	output, err := command.Output()
	require.NoError(t, err)
	require.Equal(t, append(want, ""), strings.Split(string(output), "\x00"))
	require.Equal(t, "s3://bucket/a-1.toml", Word("s3://bucket/a-1.toml"))
}

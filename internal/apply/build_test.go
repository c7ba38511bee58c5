package apply

import (
	"debug/elf"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBuildDependsOnCodeButNotOnPathsTimesOrBuildIDs(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the test changes sections of an ELF file")
	}
	program, err := os.ReadFile("/proc/self/exe")
	require.NoError(t, err)
	sections, err := elf.Open("/proc/self/exe")
	require.NoError(t, err)
	defer sections.Close()
	want, err := hashCode("/proc/self/exe")
	require.NoError(t, err)
	for name, counts := range map[string]bool{".text": true, ".rodata": true, ".note.go.buildid": false} {
		section, path := sections.Section(name), filepath.Join(t.TempDir(), "program")
		program[section.Offset+section.Size-1]++
		require.NoError(t, os.WriteFile(path, program, 0o600))
		program[section.Offset+section.Size-1]--
		got, err := hashCode(path)
		require.NoError(t, err)
		require.Equal(t, counts, got != want, name)
	}
	_, err = ProcessBuild()
	require.NoError(t, err)
}

//go:build !oarlock_portable

package sockuser

import (
	"io/fs"
	"syscall"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestIDOfUnmappedUsersIsNoUser(t *testing.T) {
	const uidMap, overflow = "self/uid_map", "sys/kernel/overflowuid"
	for name, c := range map[string]struct {
		files   map[string]string
		refused int // -1 for none
	}{
		"no container":      {map[string]string{uidMap: "  0  0 4294967295\n", overflow: "65534\n"}, -1},
		"rootless":          {map[string]string{uidMap: "0 1000 1\n1 100000 65536\n", overflow: "65534\n"}, 65534},
		"no map":            {map[string]string{uidMap: "", overflow: "65534\n"}, 65534},
		"another id":        {map[string]string{uidMap: "0 1000 1\n", overflow: "0\n"}, 0},
		"hidden settings":   {map[string]string{uidMap: "65534 1000 1\n"}, 65534},
		"no user namespace": {map[string]string{"self/status": "", overflow: "65534\n"}, -1},
		"no proc":           {nil, 65534},
	} {
		proc := fstest.MapFS{}
		for path, text := range c.files {
			proc[path] = &fstest.MapFile{Data: []byte(text)}
		}
		n := userNamespace{proc: proc}
		for _, uid := range []int{0, 1000, 65534} {
			if err := n.refuseUnmapped(uid); uid == c.refused {
				require.ErrorIs(t, err, ErrUnmapped, name)
			} else {
				require.NoError(t, err, "%s: %d", name, uid)
			}
		}
	}
}

type exhaustedFS struct{}

func (exhaustedFS) Open(string) (fs.File, error) { return nil, syscall.EMFILE }

func TestShortageOfDescriptorsDecidesNothingAboutTheNamespace(t *testing.T) {
	n := userNamespace{proc: exhaustedFS{}}
	require.ErrorIs(t, n.refuseUnmapped(65534), syscall.EMFILE)
	n.proc = fstest.MapFS{"self/uid_map": {Data: []byte("0 0 4294967295\n")}}
	require.NoError(t, n.refuseUnmapped(65534))
}

package tables

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
)

type device struct {
	Address     netip.Addr
	Name, Owner string
	Seen        time.Time
	Tags        []string
}

type fleet = one[string, device]

func BenchmarkMillionRows(b *testing.B) {
	keys, filled := make([]string, 1_000_000), newMachine[fleet]()
	require.NoError(b, filled.write(func(s *fleet) {
		for n := range keys {
			keys[n] = fmt.Sprintf("key-%08d", n)
			s.Rows.Put(keys[n], device{
				netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}), "device number " + keys[n], "owner-12345@example.com",
				time.Unix(int64(n), 0),
				[]string{"rack-123", "model-12"},
			})
		}
	}))
	snapshot := filled.save(b)
	disk, database, err := diskrows.Open(b.TempDir(), diskrows.Options{})
	require.NoError(b, err)
	for name, store := range map[string]rows.Store{"memory": rows.Memory{}, "disk": disk} {
		m := newMachine[fleet]()
		m.SetRowStore(store)
		require.NoError(b, m.load(snapshot, m.Schema()))
		b.Run(name+"/restore", func(b *testing.B) {
			for b.Loop() {
				require.NoError(b, m.load(snapshot, m.Schema()))
			}
		})
		require.NoError(b, m.write(func(s *fleet) {
			b.Run(name+"/loop", func(b *testing.B) {
				for b.Loop() {
					s.Rows.All()(func(string, device) bool { return true })
				}
			})
			b.Run(name+"/change", func(b *testing.B) {
				for b.Loop() {
					key := keys[rand.IntN(len(keys))]
					d, _ := s.Rows.Get(key)
					d.Name = key
					s.Rows.Put(key, d)
				}
			})
		}))
	}
	require.NoError(b, database.Close())
}

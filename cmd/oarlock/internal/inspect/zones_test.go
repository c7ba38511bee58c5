package inspect

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

func TestZoneNoteAppearsIfAZoneIsNeededAndItsCommandsEndThat(t *testing.T) {
	t.Parallel()
	random, command := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), regexp.MustCompile(`(promote|demote) \S+ (\d+)`)
	for range 500 {
		zones, votes := []int{0, 1, 2}, make(map[int]bool)
		for range random.IntN(7) {
			zones = append(zones, random.IntN(1+random.IntN(4)))
		}
		status := client.Status{Profiles: map[raft.ServerID]client.Profile{}, Groups: []client.GroupStatus{{Group: 1, Role: "leader"}}}
		g := &status.Groups[0]
		for i, z := range zones {
			id, list := raft.ServerID(i+1), &g.Membership.Membership.Learners
			if votes[i] = i == 0 || random.IntN(3) > 0; votes[i] {
				list = &g.Membership.Membership.Voters
			}
			*list, g.Progress = append(*list, raft.Member{ID: id}), append(g.Progress, client.Progress{ID: id})
			status.Profiles[id] = client.Profile{Tags: map[string]string{"zone": fmt.Sprint(z)}}
		}
		needed := func(lost int) bool {
			left, all := 0, 0
			for i, z := range zones {
				if votes[i] {
					all++
					if z != lost {
						left++
					}
				}
			}
			return left < all/2+1
		}
		note := Cluster{Config: config.Default()}.ZoneNote(Observation{All: []Answer{{Status: status}}})
		require.Equal(t, slices.ContainsFunc(zones, needed), note != "", "%v %v", zones, votes)
		for _, step := range command.FindAllStringSubmatch(note, -1) {
			id, _ := strconv.Atoi(step[2])
			require.Equal(t, step[1] == "demote", votes[id-1], note)
			votes[id-1] = !votes[id-1]
		}
		require.False(t, slices.ContainsFunc(zones, needed), note)
	}
}

package server

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// settingsInterval is how often a server compares its Options.SharedSettings.
const settingsInterval = 3 * time.Second

// watchSettings compares this server's settings with the leader's until the server stops. If any two servers differ, one
// of them differs from the leader. While no leader answers, the last result stays.
func (s *Server) watchSettings() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-s.Done()
		cancel()
	}()
	var sums []uint32
	for key, value := range s.options.SharedSettings {
		sums = append(sums, settingSum(key, value))
	}
	ticker := time.NewTicker(settingsInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		g := s.group(raft.DefaultGroup)
		if g == nil {
			continue
		}
		st := g.status()
		v := survey{s: s, skipped: make(map[storeKey]bool), hostAsked: make(map[storeKey]bool), settings: sums}
		for _, m := range st.Membership.Members() {
			v.skipped[storeKey{m.ID, m.Store}], v.hostAsked[storeKey{m.ID, m.Store}] = m.ID != st.Leader, true
		}
		if err := v.ask(ctx, []*group{g}); err != nil {
			return // The server has stopped.
		}
		for _, r := range v.reports {
			if r.Server == st.Leader {
				s.compareSettings(r.Server, r.Settings)
			}
		}
	}
}

func settingSum(key, value string) uint32 { return crc32.ChecksumIEEE([]byte(key + "=" + value)) }

// settingsExcept returns the settings that a peer does not have. That keeps the response small: it shares a connection
// with heartbeats, which must survive a network that drops large packets.
func (s *Server) settingsExcept(sums []uint32) map[string]string {
	others := maps.Clone(s.options.SharedSettings)
	maps.DeleteFunc(others, func(key, value string) bool { return slices.Contains(sums, settingSum(key, value)) })
	return others
}

// compareSettings reports the differences. It shows no client's name, because every reader can see the status.
func (s *Server) compareSettings(leader raft.ServerID, theirs map[string]string) {
	var rights, others []string
	own := s.options.SharedSettings
	for _, key := range slices.Sorted(maps.Keys(own)) {
		switch value, known := theirs[key]; {
		case !known || value == own[key]:
		case strings.HasPrefix(key, "rights."):
			rights = append(rights, key)
		default:
			others = append(others, fmt.Sprintf("%s is %s instead of %s", key, cmp.Or(own[key], "empty"), cmp.Or(value, "empty")))
		}
	}
	var problem, note error
	if len(rights) > 0 {
		problem = fmt.Errorf("the rights differ from those of server %d (%s), so a client's access depends on the server that it "+
			"reaches; give all servers the same [rights], and restart those that you change", leader, strings.Join(rights, ", "))
	}
	if len(others) > 0 {
		note = fmt.Errorf("the settings differ from those of server %d: %s", leader, strings.Join(others, ", "))
	}
	s.SetProblem("different rights", problem)
	s.shared.notes.set("different settings", note)
}

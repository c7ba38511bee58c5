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

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// settingsInterval is how often a server compares its Options.SharedSettings.
const settingsInterval = 3 * time.Second

// The keys under which a survey carries the digests of the TLS files, among the settings.
const (
	revokedKey     = "tls.revoked.digest"
	authoritiesKey = "tls.authorities.digest"
)

// tlsTransport is a transport that reports on its TLS files. See package internal/node.
type tlsTransport interface {
	TLSNotes() []string
	TLSDigests() (revoked, authorities string)
}

// comparedSettings returns a copy of Options.SharedSettings, with the present digests of the TLS files.
func (s *Server) comparedSettings() map[string]string {
	settings := make(map[string]string)
	maps.Copy(settings, s.options.SharedSettings)
	if t, ok := s.options.Transport.(tlsTransport); ok {
		if revoked, authorities := t.TLSDigests(); authorities != "" {
			settings[revokedKey], settings[authoritiesKey] = revoked, authorities
		}
	}
	return settings
}

// watchSettings compares this server's settings with the leader's until the server stops. If any two servers differ, one
// of them differs from the leader. While no leader answers, the last result stays.
func (s *Server) watchSettings() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-s.Done()
		cancel()
	}()
	for range clock.Ticks(ctx.Done(), settingsInterval) {
		g := s.group(raft.DefaultGroup)
		if g == nil {
			continue
		}
		st, own := g.status(), s.comparedSettings()
		var sums []uint32
		for key, value := range own {
			sums = append(sums, settingSum(key, value))
		}
		v := survey{s: s, skipped: make(map[storeKey]bool), hostAsked: make(map[storeKey]bool), settings: sums}
		for _, m := range st.Membership.Members() {
			v.skipped[storeKey{m.ID, m.Store}], v.hostAsked[storeKey{m.ID, m.Store}] = m.ID != st.Leader, true
		}
		if err := v.ask(ctx, []*group{g}); err != nil {
			return // The server has stopped.
		}
		for _, r := range v.reports {
			if r.Server == st.Leader {
				s.compareSettings(r.Server, own, r.Settings)
			}
		}
	}
}

func settingSum(key, value string) uint32 { return crc32.ChecksumIEEE([]byte(key + "=" + value)) }

// settingsExcept returns the settings that a peer does not have. That keeps the response small: it shares a connection
// with heartbeats, which must survive a network that drops large packets.
func (s *Server) settingsExcept(sums []uint32) map[string]string {
	others := s.comparedSettings()
	maps.DeleteFunc(others, func(key, value string) bool { return slices.Contains(sums, settingSum(key, value)) })
	return others
}

// compareSettings reports the differences. It shows no client's name, because every reader can see the status.
func (s *Server) compareSettings(leader raft.ServerID, own, theirs map[string]string) {
	var rights, others []string
	var revoked, authorities error
	for _, key := range slices.Sorted(maps.Keys(own)) {
		switch value, known := theirs[key]; {
		case !known || value == own[key]:
		case strings.HasPrefix(key, "limits."): // An absent key is no difference, and each group notes the others itself.
		case key == revokedKey:
			revoked = fmt.Errorf("the revocations differ from those of server %d (here %s, there %s), so a server's revoked key "+
				"may still open another server; merge the servers' .revoked files, and copy the result to every server", leader, own[key], value)
		case key == authoritiesKey:
			authorities = fmt.Errorf("the authorities differ from those of server %d (here %s, there %s), so a client's access "+
				"depends on the server that it reaches; give all servers the same file for tls.authorities", leader, own[key], value)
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
	s.shared.Notes.Set("different settings", note)
	s.shared.Notes.Set("different revocations", revoked)
	s.shared.Notes.Set("different authorities", authorities)
}

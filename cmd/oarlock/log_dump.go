package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// entryView is an entry as `log dump --json` prints it. Scripts rely on the field names.
type entryView struct {
	Index raft.Index `json:"index"`
	Term  raft.Term  `json:"term"`
	Kind  string     `json:"kind"`
	Time  int64      `json:"time"`
	Chain string     `json:"chain"`

	Session   uint64 `json:"session,omitempty"`
	Sequence  uint64 `json:"sequence,omitempty"`
	Command   []byte `json:"command,omitempty"`
	Operation string `json:"operation,omitempty"`

	Upload uint64 `json:"upload,omitempty"`
	Offset uint64 `json:"offset,omitempty"`

	Rules *rulesView `json:"upgrade,omitempty"`

	Voters   []entryMember `json:"voters,omitempty"`
	Outgoing []entryMember `json:"outgoing,omitempty"`
	Learners []entryMember `json:"learners,omitempty"`

	Error string `json:"error,omitempty"` // why the entry cannot be decoded; Body then holds its raw bytes
	Body  []byte `json:"body,omitempty"`

	bytes int
	call  string // replaces the bytes of Command in the summary
}

type rulesView struct {
	Finalized    bool        `json:"finalized"`
	Held         bool        `json:"held"`
	Version      uint64      `json:"version"`
	Schema       []string    `json:"schema"`
	Catalog      string      `json:"catalog,omitempty"` // "starting" or "active"
	Level        uint64      `json:"level"`
	InitialState []byte      `json:"initial_state,omitempty"`
	RaisedLimits *limitsView `json:"raised_limits,omitempty"`
}

// limitsView has the fields of raft.GroupLimits.
type limitsView struct {
	SessionsMax        uint32 `json:"sessions_max,omitempty"`
	SessionResultsMax  uint32 `json:"session_results_max,omitempty"`
	SessionResultBytes uint32 `json:"session_result_bytes,omitempty"`
	SessionExpiryNanos int64  `json:"session_expiry_nanos,omitempty"`
	ResultBytesMax     uint32 `json:"result_bytes_max,omitempty"`
}

type entryMember struct {
	ID      raft.ServerID `json:"id"`
	Store   string        `json:"store"`
	Address string        `json:"address"`
}

func entryMembers(members []raft.Member) (list []entryMember) {
	for _, m := range members {
		list = append(list, entryMember{ID: m.ID, Store: m.Store.String(), Address: m.Address})
	}
	return list
}

// viewEntries decodes the entries of a block and calls the callback for every entry.
func viewEntries(b raft.Block, each func(entryView) error) error {
	index, chain := b.First(), b.Chain()
	for body := range b.Entries() {
		chain = raft.ChainNext(chain, b.Term(), b.Kind(), b.Time(), body)
		e := entryView{
			Index: index, Term: b.Term(), Kind: b.Kind().String(), Time: b.Time(), Chain: fmt.Sprintf("%016x", chain), bytes: len(body),
		}
		if err := e.decodeBody(b.Kind(), index, body); err != nil {
			// Continue after an entry that cannot be decoded, because the user may be investigating exactly this
			// damage.
			e.Error, e.Body = err.Error(), body
		}
		if err := each(e); err != nil {
			return err
		}
		index++
	}
	return nil
}

func (e *entryView) decodeBody(kind raft.Kind, index raft.Index, body []byte) error {
	switch kind {
	case raft.KindCommand:
		c, err := wire.DecodeCommand(body)
		e.Session, e.Sequence, e.Command = c.Session, c.Sequence, c.Command
		return err
	case raft.KindSession:
		s, err := wire.DecodeSessionEntry(body)
		e.Session = s.Session
		switch s.Op {
		case wire.SessionOpen:
			e.Operation, e.Session = "open", uint64(index)
		case wire.SessionClose:
			e.Operation = "close"
		case wire.SessionKeep:
			e.Operation = "keep"
		}
		return err
	case raft.KindRollback:
		s, err := wire.DecodeRollback(body)
		e.Operation, e.Upload, e.Offset = s.Op.String(), s.Upload, s.Offset
		return err
	case raft.KindUpgrade:
		rules, initialState, err := wire.DecodeUpgrade(body)
		e.Rules = &rulesView{Finalized: rules.Finalized(), Held: rules.Held, Version: rules.Version, Schema: rules.Schema}
		e.Rules.Level, e.Rules.InitialState = rules.Level, initialState
		if raised := limitsView(rules.Raised); raised != (limitsView{}) {
			e.Rules.RaisedLimits = &raised
		}
		if rules.Catalog.Active {
			e.Rules.Catalog = "active"
		} else if !rules.Catalog.IsZero() {
			e.Rules.Catalog = "starting"
		}
		return err
	case raft.KindMembership:
		m, err := wire.DecodeMembership(body)
		e.Voters, e.Outgoing, e.Learners = entryMembers(m.Voters), entryMembers(m.Outgoing), entryMembers(m.Learners)
		return err
	}
	return nil // The entry has no content, or its kind is unknown to this version.
}

// contentMax is the number of a command's bytes that a line of the dump shows.
const contentMax = 60

// summary returns a short description of the entry's content.
func (e *entryView) summary() string {
	switch {
	case e.Error != "":
		return fmt.Sprintf("%s: %q", e.Error, e.Body[:min(len(e.Body), contentMax)])
	case e.Rules != nil:
		return fmt.Sprintf("version %d, schema of %d items, held: %t", e.Rules.Version, len(e.Rules.Schema), e.Rules.Held)
	case e.Upload != 0:
		return fmt.Sprintf("upload %d: %s", e.Upload, e.Operation)
	case e.Kind == raft.KindRollback.String():
		return e.Operation + " an upload"
	case e.Operation != "":
		return fmt.Sprintf("%s session %d", e.Operation, e.Session)
	case e.Voters != nil:
		text := "voters " + formatMemberList(e.Voters)
		if e.Outgoing != nil {
			text += ", before: " + formatMemberList(e.Outgoing)
		}
		if e.Learners != nil {
			text += ", learners " + formatMemberList(e.Learners)
		}
		return text
	case e.call != "":
		return e.call
	case e.Command != nil:
		text := fmt.Sprintf("%q", e.Command[:min(len(e.Command), contentMax)])
		if len(e.Command) > contentMax {
			text += "…"
		}
		if e.Session != 0 {
			text += fmt.Sprintf(" (session %d, command %d)", e.Session, e.Sequence)
		}
		return text
	}
	return ""
}

func formatMemberList(members []entryMember) string {
	texts := make([]string, 0, len(members))
	for _, m := range members {
		texts = append(texts, fmt.Sprintf("%d at %s", m.ID, m.Address))
	}
	return strings.Join(texts, ", ")
}

const entryLineFormat = "%-10v %-6v %-11s %-9v %s\n"

func (e *entryView) formatLine() string {
	return strings.TrimRight(fmt.Sprintf(entryLineFormat, e.Index, e.Term, e.Kind, e.bytes, e.summary()), " \n") + "\n"
}

func dumpLog(s *offline.Stopped, f logFlags) (err error) {
	first, err := s.First()
	if err != nil {
		return err
	}
	from, to := max(first, raft.Index(f.from)), s.Last
	if f.to != 0 {
		to = min(to, raft.Index(f.to))
	}
	if f.to != 0 && f.to < f.from {
		return withCode(exitUsage, fmt.Errorf("--to %d is before --from %d", f.to, f.from))
	}
	out := bufio.NewWriter(verbatim(stdout))
	if f.asJSON {
		out.Reset(dataOut)
	}
	defer func() { err = errors.Join(err, out.Flush()) }()
	lines := json.NewEncoder(out)
	lines.SetEscapeHTML(false)
	show := func(e entryView) error {
		if f.asJSON {
			return lines.Encode(e)
		}
		_, err := out.WriteString(e.formatLine())
		return err
	}
	if !f.asJSON {
		if err := describeStopped(out, s, first); err != nil {
			return err
		}
		if from <= to {
			fmt.Fprintf(out, "\n"+entryLineFormat, "ENTRY", "TERM", "KIND", "BYTES", "CONTENT")
		}
	}
	if from > to {
		return nil
	}
	showBlock := func(b raft.Block) error {
		from = b.Next()
		return viewEntries(b, show)
	}
	if s.Refusal() == nil {
		if err = s.Blocks(from, to+1, showBlock); !errors.Is(err, persistentlog.ErrDamaged) {
			return err
		}
	}
	return errors.Join(err, s.IntactBlocks(from, to+1, showBlock))
}

func describeStopped(out *bufio.Writer, s *offline.Stopped, first raft.Index) error {
	fmt.Fprintf(out, "server %d, store %s, cluster %s\n", s.Server, s.Store, s.Cluster)
	list, err := s.Snapshots()
	for _, meta := range list {
		fmt.Fprintf(out, "snapshot of entry %d, term %d, %d bytes\n", meta.Index, meta.Term, meta.Size)
	}
	if err != nil {
		fmt.Fprintf(out, "a snapshot is damaged: %v\n", err)
	}
	if s.SyncPoint != 0 {
		fmt.Fprintf(out, "sync point at entry %d: the state is in the state machine's own storage\n", s.SyncPoint)
	}
	if s.Lost {
		fmt.Fprintln(out, "the store has lost data that the server had acknowledged")
	}
	members := entryMembers(s.Members)
	if _, err := fmt.Fprintf(out, "members: %s\n", formatMemberList(members)); err != nil {
		return err
	}
	if first > s.Last {
		_, err = fmt.Fprintf(out, "the log is empty; the next entry will be %d\n", first)
		return err
	}
	_, err = fmt.Fprintf(out, "entries %d to %d, known to be committed up to %d\n", first, s.Last, s.Commit)
	return err
}

package rollback

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Before a rollback, no server has a spare state machine that could look at the backup. So the client compares the schemas
// (design/backups.md#outcomes).

// programSchemas is the result of Admin.ProgramSchemas.
type programSchemas struct {
	schemas [][]string
	err     error
}

// findDroppedFields looks for the state fields that the checked steps' backups have, and that a server's program lacks.
func (r *Rolling) findDroppedFields(ctx context.Context, steps []rollbackStep) error {
	programs, dropped := make(map[raft.GroupID]programSchemas), make(map[string][]raft.GroupID)
	var unchecked []raft.GroupID
	var why error
	for i := range steps {
		s := &steps[i]
		group := s.groupWithProgram()
		if group == 0 { // The check has warned of that.
			continue
		}
		program, isKnown := programs[group]
		if !isKnown {
			program.schemas, program.err = admin.Of(r.Client).ProgramSchemas(ctx, group)
			programs[group] = program
		}
		if program.err == nil && !hasItems(program.schemas) {
			continue
		}
		file, _ := s.parts.Open(s.part)
		stored, err := admin.BackupSchemas(ctx, file, s.chosen.Last)
		if err != nil {
			return err
		}
		if program.err != nil && hasItems(stored) {
			unchecked, why = append(unchecked, s.part), program.err
			s.mayDrop = true
		}
		for _, field := range droppedFields(stored, program.schemas) {
			dropped[field], s.mayDrop = append(dropped[field], s.part), true
		}
	}
	if !r.NamesDroppedFields {
		return nil
	}
	for _, field := range slices.Sorted(maps.Keys(dropped)) {
		r.notify("warning: the backup of %s has the field %s, which the program has dropped, so a rollback needs --accept-loss if it has data; "+
			"if you need that data, restore the backup with a release that still has the field", nameGroups(dropped[field]), field)
	}
	if len(unchecked) > 0 {
		r.notify("warning: cannot check whether the program has dropped fields of the backup of %s: %v", nameGroups(unchecked), why)
	}
	return nil
}

func hasItems(schemas [][]string) bool {
	return slices.ContainsFunc(schemas, func(items []string) bool { return len(items) > 0 })
}

func nameGroups(groups []raft.GroupID) string {
	if len(groups) == 1 {
		return fmt.Sprintf("group %d", groups[0])
	}
	return "groups " + wire.NameGroups(slices.Sorted(slices.Values(groups)))
}

// groupWithProgram returns a group that runs the program for the step's part, or 0 if there is none. All shards of a kind get
// the same answer, so that thousands of them cost one question.
func (s *rollbackStep) groupWithProgram() raft.GroupID {
	shard := s.plan.shards[s.part]
	if shard == nil {
		return s.plan.targets[s.part]
	}
	for _, other := range s.plan.catalog.Groups {
		if other.Kind == shard.Kind && other.Phase == catalog.Active && !other.IsMissing() {
			return other.ID
		}
	}
	return 0
}

// droppedFields returns the state fields that any of the stored schemas has, and any of the programs lacks. It omits the
// fields inside such a field.
func droppedFields(stored, programs [][]string) []string {
	lacked := make(map[string]string)
	for _, program := range programs {
		kept := fieldsOf(program)
		for key := range maps.Clone(kept) { // A type may have widened to a union since the backup.
			kept[unionMember.ReplaceAllString(key, "")] = ""
		}
		for _, schema := range stored {
			for key, name := range fieldsOf(schema) {
				if _, isKept := kept[key]; !isKept && len(program) > 0 {
					lacked[key] = name
				}
			}
		}
	}
	var names []string
	for key, name := range lacked {
		isInsideLacked := false
		for i, letter := range key {
			isInsideLacked = isInsideLacked || strings.ContainsRune(".[|", letter) && lacked[key[:i]] != ""
		}
		if !isInsideLacked {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

var (
	// fieldPath matches the path of a field in the state, such as state.Accounts[].Euros. A name with a colon is oarlock's own.
	fieldPath   = regexp.MustCompile(`^(state|loose)\b.*\.[^.\[|:]+$`)
	unionMember = regexp.MustCompile(`\|[^.\[|]+`)
	storedName  = regexp.MustCompile(`\.[^.\[|]+`)
	capital     = regexp.MustCompile(`\B\p{Lu}`)
)

// fieldsOf returns the names of the state fields in a schema of Go or Python, by a key that stays the same in later releases.
// In both languages, an item is a path, a space and a fact.
func fieldsOf(schema []string) map[string]string {
	isPython := slices.ContainsFunc(schema, func(item string) bool {
		return strings.HasPrefix(item, "state field=") || strings.HasPrefix(item, "state attribute=") || item == "state object"
	})
	fields := make(map[string]string)
	for _, item := range schema {
		path, fact, _ := strings.Cut(item, " ")
		if attribute, ok := strings.CutPrefix(fact, "attribute="); ok {
			path += "." + attribute
		}
		switch {
		case !fieldPath.MatchString(path):
		case isPython: // The attribute max_count may become the field MaxCount, or the attribute _max_count.
			fields[strings.ToLower(strings.ReplaceAll(path, "_", ""))] = storedName.ReplaceAllStringFunc(path, pythonName)
		default:
			fields[path] = path
		}
	}
	return fields
}

// pythonName converts MaxCount to max_count.
func pythonName(stored string) string {
	return strings.ToLower(capital.ReplaceAllString(stored, "_$0"))
}

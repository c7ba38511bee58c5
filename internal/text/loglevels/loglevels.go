// Package loglevels filters log lines by a separate level for each component of a server.
package loglevels

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/text/spelling"
)

// LevelsVariable names the environment variable that LevelsFromEnvironment reads.
const LevelsVariable = "OARLOCK_LOG"

// ComponentKey is the log attribute that identifies the component, such as "raft", "server", "tcp" or "seglog".
const ComponentKey = "component"

// LevelOff disables logging. It is higher than every other level.
const LevelOff = slog.Level(1 << 20)

// Levels holds a log level for each component of a server. The zero value logs info and above. It is safe for
// concurrent use.
type Levels struct {
	defaultLevel slog.Level
	byComponent  map[string]slog.Level
	lowest       slog.Level // The lowest of all configured levels.
}

var levelNames = []string{"debug", "info", "warn", "error", "off"}

// LevelsFromEnvironment reads levels from the environment variable OARLOCK_LOG, in the format of ParseLevels. If it is
// not set, the level is info.
func LevelsFromEnvironment() (Levels, error) {
	levels, err := ParseLevels(os.Getenv(LevelsVariable))
	if err != nil {
		return levels, fmt.Errorf("%s: %w", LevelsVariable, err)
	}
	return levels, nil
}

// ParseLevels reads a list of levels: "raft=debug,tcp=off,info" sets debug for the component raft, off for tcp, and
// info for all others. The levels are debug, info, warn, error and off.
func ParseLevels(list string) (Levels, error) {
	levels := Levels{byComponent: make(map[string]slog.Level)}
	if strings.TrimSpace(list) == "" {
		return levels, nil
	}
	general := ""
	for item := range strings.SplitSeq(list, ",") {
		item = strings.TrimSpace(item)
		part, name, named := strings.Cut(item, "=")
		part, name = strings.TrimSpace(part), strings.TrimSpace(name)
		if !named {
			part, name = "", part
		}
		level, ok := parseLevel(name)
		_, twice := levels.byComponent[part]
		switch {
		case item == "":
			return Levels{}, fmt.Errorf("%q has an empty item", list)
		case named && part == "":
			return Levels{}, fmt.Errorf("%q has no component before \"=\"; to set the level of all components, "+
				"write only the level, like \"info\"", item)
		case !ok:
			return Levels{}, fmt.Errorf("%q: %q is not a level (%s)%s", item, name, strings.Join(levelNames, ", "), spelling.DidYouMean(name, levelNames))
		case named && twice, !named && general != "":
			return Levels{}, fmt.Errorf("%q: the level is already set by an earlier item in the list", item)
		case named:
			levels.byComponent[part] = level
		default:
			levels.defaultLevel, general = level, item
		}
	}
	levels.lowest = levels.defaultLevel
	for _, level := range levels.byComponent {
		levels.lowest = min(levels.lowest, level)
	}
	return levels, nil
}

// Check returns an error if l sets a level for a component that is not listed in parts, the names of the known
// components. Use Check to catch misspelled names: ParseLevels accepts any name, because applications may define their
// own components.
func (l Levels) Check(parts ...string) error {
	named := slices.Sorted(maps.Keys(l.byComponent))
	for _, part := range named {
		if !slices.Contains(parts, part) {
			unknown := fmt.Errorf("unknown component %q (%s)%s", part, strings.Join(parts, ", "), spelling.DidYouMean(part, parts))
			return fmt.Errorf("%s: %w", LevelsVariable, unknown)
		}
	}
	return nil
}

func parseLevel(name string) (slog.Level, bool) {
	i := slices.Index(levelNames, strings.ToLower(name))
	if i < 0 {
		return 0, false
	}
	return []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError, LevelOff}[i], true
}

// Of returns the level of a component.
func (l Levels) Of(part string) slog.Level {
	if level, ok := l.byComponent[part]; ok {
		return level
	}
	return l.defaultLevel
}

// Handler returns a handler that passes a log line to next if the line's level is enabled for its component. The
// component is taken from the "component" attribute of the logger or of the line. Lines without this attribute use the
// default level.
func (l Levels) Handler(next slog.Handler) slog.Handler {
	return &levelHandler{levels: l, next: next}
}

type levelHandler struct {
	levels       Levels
	next         slog.Handler
	component    string
	hasComponent bool // Whether an attribute of the logger has set the component.
	inGroup      bool // Whether later attributes belong to a group, and so cannot name the component.
}

func (h *levelHandler) Enabled(ctx context.Context, level slog.Level) bool {
	from := h.levels.Of(h.component)
	if !h.hasComponent && !h.inGroup {
		from = h.levels.lowest // The record itself may still name a component with a lower level.
	}
	return level >= from && h.next.Enabled(ctx, level)
}

func (h *levelHandler) Handle(ctx context.Context, record slog.Record) error {
	part := h.component
	if !h.hasComponent && !h.inGroup {
		record.Attrs(func(a slog.Attr) bool {
			if a.Key == ComponentKey {
				part = a.Value.String()
			}
			return true
		})
	}
	if record.Level < h.levels.Of(part) {
		return nil
	}
	return h.next.Handle(ctx, record)
}

func (h *levelHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	n := *h
	n.next = h.next.WithAttrs(attrs)
	for _, a := range attrs {
		if a.Key == ComponentKey && !h.inGroup {
			n.component, n.hasComponent = a.Value.String(), true
		}
	}
	return &n
}

func (h *levelHandler) WithGroup(name string) slog.Handler {
	n := *h
	n.next = h.next.WithGroup(name)
	n.inGroup = n.inGroup || name != ""
	return &n
}

package typed

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/oarlock/oarlock/internal/wire"
)

// A name or a number is disputed if the active schema and the program of some member disagree about it. The leader rejects a
// command that depends on one, because replicas could execute it differently (design/tables.md#names).

const (
	maskName        = "google.protobuf.FieldMask"
	maskPathsNumber = 1
)

// A subject is a name or a number of the message or the enum at a path.
type subject struct{ path, text string }

// disputes is what admission needs to know about the members' programs, under one active schema.
type disputes struct {
	items []string // State.items
	trees *trees

	active         activeItems
	names, numbers map[subject]bool
	maskTargets    map[*node][]*node // a cache for targetsOf
}

// SetPeerSchemas tells the state the schemas of the other members, as far as they differ from the program's.
func (s *State) SetPeerSchemas(schemas [][]string) {
	if !slices.EqualFunc(s.peerSchemas, schemas, isSameSlice) {
		s.peerSchemas, s.disputes = slices.Clone(schemas), nil
	}
}

// isSameSlice compares two schemas in constant time. Nobody modifies a schema.
func isSameSlice(a, b []string) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// disputesIn returns nil if the tree has no message.
func (s *State) disputesIn(r *tree) *disputes {
	if !r.hasMessage {
		return nil
	}
	if s.disputes == nil || !isSameSlice(s.disputes.items, s.items) {
		s.disputes = &disputes{
			items: s.items, trees: s.trees, active: parseItems(s.items),
			names: map[subject]bool{}, numbers: map[subject]bool{}, maskTargets: map[*node][]*node{},
		}
		s.disputes.addProgram(s.trees.items)
		for _, schema := range s.peerSchemas {
			s.disputes.addProgram(schema)
		}
	}
	return s.disputes
}

// addProgram compares only the paths at which both sides have names. So a release of oarlock without name items disputes
// nothing, and neither does the first one with them.
func (d *disputes) addProgram(schema []string) {
	for parent, theirs := range parseItems(schema) {
		path, isName := strings.CutPrefix(parent, wire.NameItemPrefix)
		if active := d.active[parent]; isName && active != nil {
			d.addMissing(path, active, theirs)
			d.addMissing(path, theirs, active)
		}
	}
}

// addMissing adds the names and the numbers that one side has, and the other lacks.
func (d *disputes) addMissing(path string, one, other map[string]string) {
	for name, number := range one {
		if other[name] == number {
			continue
		}
		d.names[subject{path, name}] = true
		if !slices.Contains(slices.Collect(maps.Values(other)), number) {
			d.numbers[subject{path, number}] = true
		}
	}
}

// wireScalar is wireReader.scalar for a value of a field. It also checks an enum.
func (d *decoder) wireScalar(r *wireReader, p *protoField, wire wireType, isWanted bool) (protoreflect.Value, error) {
	e := p.values
	mayFail := e != nil && (e.lacked != nil || d.disputes != nil && (e.dropped != nil || len(d.disputes.numbers) > 0))
	v, err := r.scalar(p.kind, wire, isWanted || mayFail)
	if err != nil || !mayFail {
		return v, err
	}
	switch number := strconv.Itoa(int(v.Enum())); {
	case slices.Contains(e.lacked, number):
		err = d.named(&LackError{e.missingError("the command uses", number)})
	case d.disputes == nil:
	case slices.Contains(e.dropped, number):
		err = fmt.Errorf("the enum value %s was removed; upgrade the caller", number)
	case d.disputes.numbers[subject{e.path, number}]:
		err = fmt.Errorf("the enum value %s is not active, or a member's program lacks it; a new value becomes active when "+
			"every member has it", number)
	}
	return v, err
}

// checkMask returns an error if n is a field mask that names a disputed field. r is a copy of the reader of its records.
func (d *disputes) checkMask(r wireReader, n *node, group protoreflect.FieldNumber) error {
	if n.path == "" || !n.isMask() {
		return nil
	}
	var paths []string
	err := r.records(group, func(number protoreflect.FieldNumber, wire wireType) error {
		if number != maskPathsNumber || wire != lengthWire {
			return r.skip(number, wire)
		}
		_, path, err := r.payload(wire)
		paths = append(paths, string(path))
		return err
	})
	if err != nil {
		return err
	}
	// Nothing declares the message that a mask refers to. Take those that have most of its paths, and prefer its neighbours.
	bestScore, disputed := 0, ""
	for _, target := range d.targetsOf(n) {
		known, found := d.resolveAll(target, paths)
		score := 2 * known
		if parentPath(target.path) == parentPath(n.path) {
			score++
		}
		if score > bestScore || score == bestScore && disputed == "" {
			bestScore, disputed = score, found
		}
	}
	if disputed != "" {
		return fmt.Errorf("the field mask names %.100q, which is not active, or which a member's program lacks under that name; "+
			"a new name becomes active when every member has it", disputed)
	}
	return nil
}

func (n *node) isMask() bool { return n.descriptor != nil && n.descriptor.FullName() == maskName }

func parentPath(path string) string { return path[:max(strings.LastIndexByte(path, '.'), 0)] }

// targetsOf returns the active messages that a mask may refer to: those of its command, of that command's result, and of rows.
func (d *disputes) targetsOf(mask *node) []*node {
	targets, isCached := d.maskTargets[mask]
	if isCached {
		return targets
	}
	for _, call := range d.trees.calls {
		if call.argument.messages.byPath[mask.path] == mask {
			targets = slices.Concat(call.argument.listedMessages, call.result.listedMessages, d.trees.state.listedMessages)
		}
	}
	targets = slices.DeleteFunc(targets, func(n *node) bool { return n.isMask() || d.active[wire.NameItemPrefix+n.path] == nil })
	d.maskTargets[mask] = targets
	return targets
}

// resolveAll returns how many of a mask's paths some member can follow from the message n, and a disputed one, or "".
func (d *disputes) resolveAll(n *node, paths []string) (known int, disputed string) {
	for _, path := range paths {
		isKnown, isDisputed := d.resolve(n, path)
		if isKnown {
			known++
		}
		if isDisputed {
			disputed = path
		}
	}
	return known, disputed
}

// resolve follows a path of a mask. After a map it expects a key, and after a list it allows "*" or an index.
func (d *disputes) resolve(n *node, path string) (isKnown, isDisputed bool) {
	for n != nil {
		name, rest, _ := strings.Cut(path, ".")
		if d.names[subject{n.path, name}] {
			return true, true
		}
		field := n.descriptor.Fields().ByName(protoreflect.Name(name))
		if field == nil {
			break
		}
		element, inElement, _ := strings.Cut(rest, ".")
		if field.IsMap() || field.IsList() && !protoreflect.Name(element).IsValid() {
			rest = inElement
		}
		if rest == "" {
			return true, false
		}
		n, path = n.byNumber[field.Number()].proto.message, rest
	}
	return false, false
}

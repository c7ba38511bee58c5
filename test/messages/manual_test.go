package messages

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine/smtest"
	"github.com/oarlock/oarlock/test/messages/pb"
)

type state struct {
	Devices oarlock.Table[string, *pb.Device]
}

var (
	byOwner = oarlock.NewIndex(func(_ string, d *pb.Device) []string { return []string{d.GetOwner()} })
	model   = oarlock.ModelOf(&state{Devices: oarlock.Indexed(byOwner)}).Named("devices")

	register = oarlock.NewCommand(model, "register", func(s *state, e oarlock.Entry, d *pb.Device) (*pb.Device, error) {
		if _, exists := s.Devices.Get(d.GetName()); exists {
			return nil, errors.New("the device exists")
		}
		d.Seen = e.Time
		s.Devices.Put(d.GetName(), d)
		return d, nil
	})
)

// The manual shows only the declarations above. These let the simulator change, delete and read the rows too.
var (
	touch = oarlock.NewCommand(model, "touch", func(s *state, e oarlock.Entry, name *wrapperspb.StringValue) (*pb.Device, error) {
		d, exists := s.Devices.Get(name.GetValue())
		if !exists {
			return nil, errors.New("there is no such device")
		}
		d.Labels[fmt.Sprint(e.Index%3)] = fmt.Sprint(e.Time)
		s.Devices.Put(name.GetValue(), d)
		return d, nil
	})
	remove = oarlock.NewCommand(model, "remove", func(s *state, _ oarlock.Entry, name *wrapperspb.StringValue) (bool, error) {
		return s.Devices.Delete(name.GetValue()), nil
	})
	owned = oarlock.NewQuery(model, "owned", func(s *state, owner *wrapperspb.StringValue) (devices []*pb.Device, _ error) {
		for _, name := range byOwner.Of(&s.Devices).StartsWith(owner.GetValue(), 1).All() {
			d, _ := s.Devices.Get(name)
			devices = append(devices, d)
		}
		return devices, nil
	})
)

func TestManualShowsTheModelOfThisFile(t *testing.T) {
	page, err := os.ReadFile("../../docs/go/tables.md")
	require.NoError(t, err)
	source, err := os.ReadFile("manual_test.go")
	require.NoError(t, err)
	_, section, _ := bytes.Cut(page, []byte("\n## Protobuf messages\n")) // examples/sessions checks the code before it.
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllSubmatch(section, -1)
	require.NotEmpty(t, blocks)
	for _, block := range blocks {
		require.Contains(t, string(source), string(block[1]))
	}
}

func TestModelWithMessagesPassesTheSimulator(t *testing.T) {
	slowtest.Mark(t)
	name := func(r *rand.Rand) *wrapperspb.StringValue { return wrapperspb.String(fmt.Sprint(r.IntN(15))) }
	command := func(r *rand.Rand) []byte {
		switch r.IntN(4) {
		case 0:
			return remove.Encode(name(r))
		case 1:
			return touch.Encode(name(r))
		}
		d := random[*pb.Device](r)
		d.Name, d.Owner = name(r).GetValue(), name(r).GetValue()
		return register.Encode(d)
	}
	query := func(r *rand.Rand) []byte { return owned.Encode(name(r)) }
	sim.Check(t, model.New, smtest.Options{Command: command, Query: query}, sim.Clusters{})
}

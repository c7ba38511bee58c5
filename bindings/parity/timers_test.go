package parity

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// testdata/timers.py has the same two programs as this file, and reads a script of timerEvent values.
type (
	timerStep struct {
		Action, Field, Key string
		Seconds            int64
	}
	timerCommand struct {
		Steps []timerStep
		Key   string
		Plan  []timerStep // what the timers with that key do from now on
	}
	timerEvent struct {
		Kind    string // "command", "clock", "restart", "upgrade" to the second program, or "activate" it
		Index   uint64
		Time    int64
		Command timerCommand
	}

	firstTimers struct {
		Leases, Alarms oarlock.Timers
		Plans          oarlock.Table[string, []timerStep]
		Fired          string
	}
	secondTimers struct {
		Leases, Alarms, Added oarlock.Timers
		Plans                 oarlock.Table[string, []timerStep]
		Fired                 string
	}
	// timerState leads to the fields of either program.
	timerState struct {
		timers map[string]*oarlock.Timers
		plans  *oarlock.Table[string, []timerStep]
		fired  *string
	}
)

var (
	timerFields = []string{"Leases", "Alarms", "Added"}
	timerKeys   = []string{"", "a", "b", "c", "é"}
)

func (s *firstTimers) view() timerState {
	return timerState{map[string]*oarlock.Timers{"Leases": &s.Leases, "Alarms": &s.Alarms}, &s.Plans, &s.Fired}
}

func (s *secondTimers) view() timerState {
	return timerState{map[string]*oarlock.Timers{"Leases": &s.Leases, "Alarms": &s.Alarms, "Added": &s.Added}, &s.Plans, &s.Fired}
}

func (s timerState) perform(e oarlock.Entry, steps []timerStep) {
	for _, step := range steps {
		switch timers := s.timers[step.Field]; {
		case step.Action == "fail":
			_ = steps[len(steps)] // Only a runtime error makes a timer fire again.
		case timers == nil:
		case step.Action == "set":
			timers.Set(e, step.Key, time.Duration(step.Seconds)*time.Second)
		default:
			timers.Stop(step.Key)
		}
	}
}

func (s timerState) describe() string {
	text := *s.fired
	for _, field := range timerFields {
		for _, key := range timerKeys {
			if timers := s.timers[field]; timers != nil {
				if due, ok := timers.Due(key); ok {
					text += fmt.Sprintf(" %s/%s=%d", field, key, due)
				}
			}
		}
	}
	return text
}

func timerModel[S interface{ view() timerState }](empty S, fields []string) *oarlock.Model[S, timerCommand, bool] {
	model := oarlock.NewModel(empty, func(state S, e oarlock.Entry, c timerCommand) (bool, error) {
		state.view().plans.Put(c.Key, c.Plan)
		state.view().perform(e, c.Steps)
		return true, nil
	})
	for _, field := range fields {
		model.OnTimer(field, func(state S, e oarlock.Entry, key string) {
			s := state.view()
			*s.fired += fmt.Sprintf("%s/%s@%d,%d;", field, key, e.Index, e.Time)
			plan, _ := s.plans.Get(key)
			s.perform(e, plan)
		})
	}
	model.Query = func(state S, _ []byte) ([]byte, error) { return []byte(state.view().describe()), nil }
	return model
}

type timerMachine interface {
	statemachine.StateMachine
	statemachine.Typed
	statemachine.Versioned
	statemachine.Scheduled
	Refusal(result []byte) (string, error)
}

// runTimersInGo returns a line for each event.
func runTimersInGo(t *testing.T, script []timerEvent) (lines []string) {
	first := timerModel(&firstTimers{}, timerFields[:2])
	second := timerModel(&secondTimers{}, timerFields).Version(2, func(s *secondTimers, e oarlock.Entry) error {
		s.Added.Set(e, "a", time.Second)
		return nil
	}, nil)
	m, program, version := first.New().(timerMachine), first.New, uint64(1)
	schema := statemachine.Schema{Items: m.Schema(), Level: wire.LevelMax}
	announce := func() {
		m.SetVersion(version)
		require.NoError(t, m.SetSchema(schema))
	}
	announce()
	for _, event := range script {
		entry, refusal := oarlock.Entry{Index: event.Index, Time: event.Time, Level: wire.LevelMax}, ""
		var err error
		switch event.Kind {
		case "command":
			entry.Command = first.Encode(event.Command)
			refusal, err = m.Refusal(m.Apply(entry))
		case "clock":
			m.Expire(entry.Index, entry.Time)
		case "activate":
			version, schema.Items = 2, m.Schema()
			err = errors.Join(m.ChangeSchema(schema.Items), m.Migrate(2, entry))
		case "upgrade":
			program = second.New
			fallthrough
		case "restart":
			snapshot := snapshotBytes(t, m)
			m = program().(timerMachine)
			announce()
			err = m.Restore(snapshot)
		}
		require.NoError(t, err)
		announce()
		state, err := m.Query(nil)
		require.NoError(t, err)
		due, _ := m.NextDue()
		lines = append(lines, fmt.Sprintf("refused=%t next=%d %s", refusal != "", due, state))
	}
	return lines
}

func snapshotBytes(t *testing.T, m statemachine.StateMachine) *bytes.Buffer {
	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	var data bytes.Buffer
	_, err = snapshot.WriteTo(&data)
	require.NoError(t, errors.Join(err, snapshot.Close()))
	return &data
}

func randomTimerScript(random *rand.Rand, length int) (script []timerEvent) {
	pick := func(words ...string) string { return words[random.IntN(len(words))] }
	steps := func() []timerStep {
		list := []timerStep{}
		for range random.IntN(4) {
			action := pick("set", "set", "set", "set", "set", "set", "set", "stop", "stop", "fail")
			list = append(list, timerStep{action, pick(timerFields...), pick(timerKeys...), random.Int64N(5) - 1})
		}
		return list
	}
	var now int64
	for i := range length {
		second := int64(time.Second)
		now += []int64{0, 0, 1, second - now%second, second - now%second, 3 * second, 30 * second}[random.IntN(7)]
		kind := pick("command", "command", "command", "clock", "clock", "restart")
		switch i {
		case length / 3:
			kind = "upgrade"
		case 2 * length / 3:
			kind = "activate"
		}
		script = append(script, timerEvent{kind, uint64(i + 1), now, timerCommand{steps(), pick(timerKeys...), steps()}})
	}
	return script
}

func TestTimersOfAModelAndAClassGiveEqualResults(t *testing.T) {
	if memberCommands == nil {
		t.Skip("OARLOCK_LIBRARY is not set: make test-all runs it, and so does make test-parity")
	}
	script := randomTimerScript(rand.New(rand.NewPCG(testcluster.Seed(t), 0)), 300)
	input, err := json.Marshal(script)
	require.NoError(t, err)
	python := exec.Command(memberCommands["python"][0], "testdata/timers.py")
	python.Env = append(os.Environ(), "PYTHONPATH=../python", "PYTHONUTF8=1")
	python.Stdin, python.Stderr = bytes.NewReader(input), os.Stderr
	output, err := python.Output()
	require.NoError(t, err)

	inGo, inPython := runTimersInGo(t, script), strings.Split(strings.TrimSuffix(string(output), "\n"), "\n")
	require.Len(t, inPython, len(inGo))
	for i, line := range inGo {
		require.Equal(t, line, inPython[i], "after %+v", script[i])
	}
	for _, field := range timerFields {
		require.Contains(t, inGo[len(inGo)-1], ";"+field+"/", "no timer of that field has fired")
	}
}

package machinetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"

	"github.com/oarlock/oarlock/statemachine"
)

// errGenerator marks the panic of a generator, so that Generated can distinguish it from other panics.
var errGenerator = errors.New("smtest: a generator failed")

// Generated calls generate. If a function in Options panics, Generated returns the panic as an error.
func Generated(generate func()) (err error) {
	defer func() {
		p := recover()
		if failed, ok := p.(error); ok && errors.Is(failed, errGenerator) {
			err = failed
		} else if p != nil {
			panic(p)
		}
	}()
	generate()
	return nil
}

// Generate calls a generator function from smtest.Options; name identifies the option in error messages. Call Generate
// only from a function passed to Generated, which converts a generator's panic to an error.
func Generate(name string, from func(*rand.Rand) []byte, r *rand.Rand) []byte {
	defer func() {
		if p := recover(); p != nil {
			panic(fmt.Errorf("%w: Options.%s panicked: %s", errGenerator, name, PanicText(p)))
		}
	}()
	return from(r)
}

// Made returns a new state machine from factory, or an error if factory panics or returns nil.
func Made(factory func() statemachine.StateMachine) (machine statemachine.StateMachine, err error) {
	defer func() {
		if p := recover(); p != nil {
			machine, err = nil, fmt.Errorf("the factory panicked: %s", PanicText(p))
		}
	}()
	machine = factory()
	switch v := reflect.ValueOf(machine); {
	case machine == nil:
		return nil, errors.New("the state machine factory returned nil")
	case v.Kind() == reflect.Pointer && v.IsNil():
		return nil, fmt.Errorf("the state machine factory returned a nil %T", machine)
	}
	return machine, nil
}

// Package apply contains everything between a committed log entry and the state machine.
package apply

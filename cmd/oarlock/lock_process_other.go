//go:build !unix

package main

import (
	"context"
	"errors"
)

const canGuard = false

func runGuard() error { return errors.ErrUnsupported }

func (*lock) run(context.Context, []string, uint64) error { return errors.ErrUnsupported }

//go:build !linux

package main

import (
	"errors"
	"os/exec"
	"time"
)

func startWithSlowDisk(*exec.Cmd, func() time.Duration) error {
	return errors.New("only Linux lets a test delay the system calls of a process")
}

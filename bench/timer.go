package main

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// exactTimer sleeps without holding a thread. time.Sleep is too coarse: in an idle process, it rounds up to a
// millisecond. Only one goroutine may use a timer at a time.
type exactTimer struct {
	fd   int
	file *os.File
}

func newExactTimer() (*exactTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create a timer: %w", err)
	}
	return &exactTimer{fd: fd, file: os.NewFile(uintptr(fd), "timer")}, nil
}

func (t *exactTimer) sleep(d time.Duration) error {
	if d <= 0 {
		return nil
	}
	if err := unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil); err != nil {
		return fmt.Errorf("set a timer: %w", err)
	}
	var expirations [8]byte
	_, err := t.file.Read(expirations[:])
	return err
}

func (t *exactTimer) Close() error { return t.file.Close() }

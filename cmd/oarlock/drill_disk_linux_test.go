package main

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// startWithSlowDisk starts a process whose calls of fsync and fdatasync each wait for the time that delay returns. A
// seccomp filter makes the kernel report these calls to the test, and hold them until the test lets them continue. This
// needs no privileges and no change in the program.
func startWithSlowDisk(cmd *exec.Cmd, delay func() time.Duration) error {
	started := make(chan error)
	go func() {
		// The filter applies to this thread and its children. The thread stays locked, so it ends with the goroutine.
		runtime.LockOSThread()
		listener, err := filterSyncs()
		if err != nil {
			started <- fmt.Errorf("installing a seccomp filter: %w", err)
			return
		}
		if err := cmd.Start(); err != nil {
			started <- errors.Join(err, unix.Close(listener))
			return
		}
		go delaySyncs(listener, cmd.Process.Pid, delay)
		started <- nil
	}()
	return <-started
}

// filterSyncs installs the filter in the calling thread, and returns the descriptor that receives the calls.
func filterSyncs() (listener int, err error) {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER,
		uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return int(fd), nil
}

// heldCall and heldCallAnswer are the kernel's seccomp_notif and seccomp_notif_resp.
type (
	heldCall struct {
		id uint64
		_  [72]byte
	}
	heldCallAnswer struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

// delaySyncs lets each held call continue after its delay, until the process has exited. If it stopped earlier, the
// process would get errors from its disk, and the drill would report that the server has stopped.
func delaySyncs(listener, pid int, delay func() time.Duration) {
	var held sync.WaitGroup
	defer unix.Close(listener)
	defer held.Wait()
	request := func(code uintptr, argument unsafe.Pointer) bool {
		for {
			// ENOENT means that a signal has interrupted the held call. If the process lives, it repeats the call.
			if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), code, uintptr(argument)); errno != unix.EINTR {
				return errno == 0
			}
		}
	}
	for {
		ready := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		_, err := unix.Poll(ready, 1000)
		var call heldCall
		switch {
		case err == nil && ready[0].Revents&unix.POLLIN != 0:
			if request(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
				held.Go(func() {
					time.Sleep(delay())
					answer := heldCallAnswer{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
					request(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&answer))
				})
			}
		case ready[0].Revents&unix.POLLHUP != 0 || errors.Is(unix.Kill(pid, 0), unix.ESRCH):
			return
		}
	}
}

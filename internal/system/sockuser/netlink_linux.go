//go:build !oarlock_portable

package sockuser

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"syscall"

	"github.com/oarlock/oarlock/internal/system/forks"
)

// These come from linux/sock_diag.h and linux/inet_diag.h.
const (
	sockDiagByFamily = 20
	stateListen      = 10
)

// loopbackIndex is the index of the interface lo in every network namespace.
const loopbackIndex = 1

// socketID is struct inet_diag_sockid.
type socketID struct {
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	Interface             uint32
	Cookie                uint64
}

// diagRequest is a message with struct inet_diag_req_v2.
type diagRequest struct {
	Header                 syscall.NlMsghdr
	Family, Protocol, _, _ uint8
	States                 uint32
	ID                     socketID
}

// diagAnswer is struct inet_diag_msg.
type diagAnswer struct {
	_, State, _, _ uint8
	_              socketID
	_, _, _        uint32
	UID, Inode     uint32
}

// askNetlink is a method that takes constant time: the kernel looks the socket up in its hash table.
func askNetlink(s socket) (uid int, err error) {
	request := diagRequest{Family: syscall.AF_INET6, Protocol: syscall.IPPROTO_TCP, States: math.MaxUint32}
	request.Header = syscall.NlMsghdr{Len: uint32(binary.Size(request)), Type: sockDiagByFamily, Flags: syscall.NLM_F_REQUEST}
	if s.local.Addr().Is4() {
		request.Family = syscall.AF_INET
	}
	id := &request.ID
	id.Cookie = math.MaxUint64 // any socket
	// A lookup without an interface misses a socket that is bound to one. A lookup with one also finds unbound sockets.
	id.Interface = loopbackIndex
	binary.BigEndian.PutUint16(id.LocalPort[:], s.local.Port())
	binary.BigEndian.PutUint16(id.RemotePort[:], s.remote.Port())
	copy(id.Local[:], s.local.Addr().AsSlice())
	copy(id.Remote[:], s.remote.Addr().AsSlice())
	body, err := exchange(request)
	if errors.Is(err, syscall.ENOENT) {
		return 0, ErrNoOwner
	} else if err != nil {
		return 0, os.NewSyscallError("netlink", err)
	}
	var answer diagAnswer
	if _, err := binary.Decode(body, binary.NativeEndian, &answer); err != nil {
		return 0, fmt.Errorf("netlink: %w", err)
	}
	// A closed socket has no inode, and reports root. Without any socket, the kernel answers with a listener on its port.
	if answer.Inode == 0 || answer.State == stateListen {
		return 0, ErrNoOwner
	}
	return int(answer.UID), nil
}

// exchange returns the body of the kernel's answer, or the error in it.
func exchange(request diagRequest) ([]byte, error) {
	encoded, err := binary.Append(nil, binary.NativeEndian, request)
	if err != nil {
		return nil, err
	}
	defer forks.Postpone()() // A forked child would keep the socket.
	// The kernel answers during the write, so the read need not wait.
	fd, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK, syscall.NETLINK_INET_DIAG)
	if err != nil {
		return nil, err
	}
	defer syscall.Close(fd) //nolint:errcheck // The answer has been read.
	if _, err := syscall.Write(fd, encoded); err != nil {
		return nil, err
	}
	buffer := make([]byte, 4096)
	n, err := syscall.Read(fd, buffer)
	if err != nil {
		return nil, err
	}
	messages, err := syscall.ParseNetlinkMessage(buffer[:n])
	switch {
	case err != nil:
		return nil, err
	case len(messages) == 0 || len(messages[0].Data) < 4:
		return nil, syscall.EBADMSG
	case messages[0].Header.Type != sockDiagByFamily:
		return nil, syscall.Errno(-int32(binary.NativeEndian.Uint32(messages[0].Data)))
	}
	return messages[0].Data, nil
}

package node

import (
	"errors"
	"fmt"
	"net"
	"os"
	"time"
)

// notifyVariable names the environment variable that makes a program notify systemd when its server has started.
// NOTIFY_SOCKET alone is not enough: the program may want to decide for itself when it is ready.
const notifyVariable = "OARLOCK_NOTIFY"

// notifyTimeout limits the wait for a service manager that does not read its socket.
const notifyTimeout = 5 * time.Second

// NotifyStarted reports a successful start to the service manager, as sd_notify(3) describes. It does nothing if the
// process has no service manager that expects the report.
func NotifyStarted() error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.DialTimeout("unixgram", socket, notifyTimeout)
	if err == nil {
		if err = conn.SetWriteDeadline(time.Now().Add(notifyTimeout)); err == nil {
			_, err = conn.Write([]byte("READY=1"))
		}
		err = errors.Join(err, conn.Close())
	}
	if err != nil {
		return fmt.Errorf("cannot notify the service manager at NOTIFY_SOCKET: %w", err)
	}
	return nil
}

// notifyIfRequested reports the start if notifyVariable asks for it. It does not wait for a leader: the first server of
// a cluster would then never finish starting.
func (s *Server) notifyIfRequested() {
	if os.Getenv(notifyVariable) != "1" {
		return
	}
	if err := NotifyStarted(); err != nil {
		s.logger.Error("the service manager does not know that the server has started", "error", err)
	}
}

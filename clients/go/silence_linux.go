package ringway

import "syscall"

// tcpUserTimeout is TCP_USER_TIMEOUT, which the package syscall lacks.
const tcpUserTimeout = 18

// limitSilence lets the kernel end a shortcut whose data is not acknowledged. If the dialer hides
// its socket or the kernel lacks the option, the heartbeat still ends the connection.
func (c *conn) limitSilence() {
	socket, isKnown := c.socket.(syscall.Conn)
	if !isKnown {
		return
	}
	if raw, err := socket.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) {
			limit := int(shortcutSilence.Milliseconds())
			syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpUserTimeout, limit)
		})
	}
}

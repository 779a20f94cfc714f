package ringway_test

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"

	"ringway"
)

func TestARequestLeavesAShortcutThatLosesItsPackets(t *testing.T) {
	ctx := begin(t)
	var last atomic.Pointer[net.TCPConn]
	dialer := ringway.WithDialer(func(ctx context.Context, kind, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, kind, address)
		if err == nil {
			last.Store(conn.(*net.TCPConn))
		}
		return conn, err
	})
	client := connect(t, serve(t, "--shards", "2", "--heartbeat", "10m").Address, dialer)
	queues := onEachPartition(ctx, t, client)
	until(ctx, t, "the shortcut is there", client.IsDirect)
	shortcut := last.Load()
	check(t, must(shortcut.SyscallConn())(t).Control(func(fd uintptr) {
		// No packet has such a long time to live, so the kernel drops them all.
		check(t, syscall.SetsockoptInt(int(fd), syscall.IPPROTO_IP, syscall.IP_MINTTL, 255))
	}))
	for _, q := range queues {
		must(q.Options(ctx))(t)
	}
	until(ctx, t, "it is replaced", func() bool {
		return client.IsDirect() && last.Load() != shortcut
	})
}

package main

import (
	"context"
	"io"
	"net"
	"time"
)

// A link is the bytes per second at which a client receives.
type link int

const unlimited link = 0

type slowConn struct {
	net.Conn
	rate link
	due  time.Time
}

func (c *slowConn) Read(buffer []byte) (int, error) {
	time.Sleep(time.Until(c.due))
	n, err := c.Conn.Read(buffer[:min(len(buffer), 64<<10)])
	// A reader that was scheduled late catches up, but an idle one saves nothing.
	if earliest := time.Now().Add(-100 * time.Millisecond); c.due.Before(earliest) {
		c.due = earliest
	}
	c.due = c.due.Add(time.Duration(n) * time.Second / time.Duration(c.rate))
	return n, err
}

func (rate link) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil || rate == unlimited {
		return conn, err
	}
	// Otherwise the kernel would receive megabytes at full speed.
	check(conn.(*net.TCPConn).SetReadBuffer(128 << 10))
	return &slowConn{Conn: conn, rate: rate}, nil
}

// balance starts a TCP load balancer without health checks, and returns its address.
func balance(members []string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	go func() {
		for turn := 0; ; turn++ {
			client, err := listener.Accept()
			check(err)
			go forward(client, members, turn)
		}
	}()
	return listener.Addr().String()
}

// forward connects the client to the next member that accepts. An error reaches either side as a closed connection.
func forward(client net.Conn, members []string, turn int) {
	defer client.Close()
	for i := range members {
		member, err := net.DialTimeout("tcp", members[(turn+i)%len(members)], time.Second)
		if err != nil {
			continue
		}
		go func() {
			defer member.Close()
			io.Copy(member, client)
		}()
		io.Copy(client, member)
		return
	}
}

package main

import (
	"fmt"
	"io"
	"os"
	"slices"
	"sort"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

const (
	// The virtio header, which lets the kernel pass up to 64 kB of a TCP stream as one packet. That saves most of the CPU time.
	offloadHeader = 10
	// TUN_F_CSUM and TUN_F_TSO4 of linux/if_tun.h.
	offloads = 0x01 | 0x02
	// Where an IPv4 packet without options has its addresses and ports.
	flowStart, flowEnd = offloadHeader + 12, offloadHeader + 24
	// A router drops what it would have to queue for longer than this, or than a round trip.
	shortestQueue = 200 * time.Millisecond
)

type packet struct {
	due  time.Time
	data []byte
}

// A flow is one direction of a TCP connection.
type flow struct {
	// When its last packet has left the queue, and when it arrives.
	sent, due time.Time
}

// A wire delays packets between two TUN devices, because not every kernel has netem. The rate applies to each flow, so that
// a download does not starve the other clients. The senders' socket buffers bound the packets in flight.
type wire struct {
	mutex     sync.Mutex
	roundTrip time.Duration
	rate      link
}

// A lane is one direction of a wire.
type lane struct {
	*wire
	flows map[[flowEnd - flowStart]byte]flow
	// Sorted by arrival.
	inFlight []packet
	changed  chan struct{}
}

// runWire creates the devices `near` and `far`. Each line of the input sets the round trip in ms and the rate in Mbit/s.
func runWire() {
	w, near, far := &wire{}, openTun("near"), openTun("far")
	for _, ends := range [][2]*os.File{{near, far}, {far, near}} {
		l := &lane{wire: w, flows: map[[flowEnd - flowStart]byte]flow{}, changed: make(chan struct{}, 1)}
		go l.accept(ends[0])
		go l.deliver(ends[1])
	}
	for {
		fmt.Println()
		var millis, megabits int
		_, err := fmt.Scanln(&millis, &megabits)
		if err == io.EOF {
			return
		}
		check(err)
		w.mutex.Lock()
		w.roundTrip, w.rate = time.Duration(millis)*time.Millisecond, link(megabits*1_000_000/8)
		w.mutex.Unlock()
	}
}

func openTun(name string) *os.File {
	const path = "/dev/net/tun"
	fd, err := syscall.Open(path, syscall.O_RDWR|syscall.O_NONBLOCK, 0)
	check(os.NewSyscallError("open "+path, err))
	request := struct {
		name  [syscall.IFNAMSIZ]byte
		flags uint16
		_     [22]byte
	}{flags: syscall.IFF_TUN | syscall.IFF_NO_PI | syscall.IFF_VNET_HDR}
	copy(request.name[:], name)
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request)))
	if errno == 0 {
		_, _, errno = syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETOFFLOAD, offloads)
	}
	if errno != 0 {
		check(os.NewSyscallError("ioctl "+path, errno))
	}
	return os.NewFile(uintptr(fd), name)
}

func (l *lane) accept(from *os.File) {
	buffer := make([]byte, offloadHeader+1<<16)
	for {
		n, err := from.Read(buffer)
		check(err)
		// The kernel also sends IPv6 router solicitations, even while the other device is still down.
		if n >= flowEnd && buffer[offloadHeader]>>4 == 4 {
			l.enqueue(slices.Clone(buffer[:n]), time.Now())
		}
	}
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func (l *lane) enqueue(data []byte, now time.Time) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	key := [flowEnd - flowStart]byte(data[flowStart:flowEnd])
	f := l.flows[key]
	f.sent = latest(f.sent, now)
	if l.rate != unlimited {
		if f.sent.Sub(now) > max(shortestQueue, l.roundTrip) {
			return
		}
		f.sent = f.sent.Add(time.Duration(len(data)) * time.Second / time.Duration(l.rate))
	}
	// A shorter delay must not reorder the flow.
	f.due = latest(f.due, f.sent.Add(l.roundTrip/2))
	l.flows[key] = f
	at := sort.Search(len(l.inFlight), func(i int) bool { return l.inFlight[i].due.After(f.due) })
	l.inFlight = slices.Insert(l.inFlight, at, packet{f.due, data})
	if at == 0 && len(l.changed) == 0 {
		l.changed <- struct{}{}
	}
}

// next returns a packet that is due, or else how long to wait for one.
func (l *lane) next() ([]byte, time.Duration) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if len(l.inFlight) == 0 {
		return nil, time.Hour
	}
	first := l.inFlight[0]
	if wait := time.Until(first.due); wait > 0 {
		return nil, wait
	}
	l.inFlight = l.inFlight[1:]
	return first.data, 0
}

func (l *lane) deliver(to *os.File) {
	for {
		data, wait := l.next()
		if data != nil {
			_, err := to.Write(data)
			check(err)
			continue
		}
		select {
		case <-l.changed:
		case <-time.After(wait):
		}
	}
}

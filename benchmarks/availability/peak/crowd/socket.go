package main

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"syscall"
)

const (
	// Clients come from several loopback addresses. With one, the kernel's search for a free port would dominate.
	sourceAddresses     = 32
	ipBindAddressNoPort = 24
)

// socket is a TCP connection that costs fewer system calls than one from net.Dial.
type socket struct{ *os.File }

func (socket) LocalAddr() net.Addr  { return &net.TCPAddr{} }
func (socket) RemoteAddr() net.Addr { return &net.TCPAddr{} }

// dial does not wait for the handshake. The first write does, and reports its failure.
func dial(address netip.AddrPort) (socket, error) {
	descriptor, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_NONBLOCK, 0)
	if err != nil {
		return socket{}, err
	}
	syscall.SetsockoptInt(descriptor, syscall.IPPROTO_TCP, syscall.TCP_NODELAY, 1)
	syscall.SetsockoptInt(descriptor, syscall.IPPROTO_IP, ipBindAddressNoPort, 1)
	err = syscall.Bind(descriptor, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, byte(1 + rand.IntN(sourceAddresses))}})
	if err == nil {
		err = syscall.Connect(descriptor, &syscall.SockaddrInet4{Addr: address.Addr().As4(), Port: int(address.Port())})
	}
	if err != nil && err != syscall.EINPROGRESS {
		syscall.Close(descriptor)
		return socket{}, err
	}
	return socket{os.NewFile(uintptr(descriptor), "")}, nil
}

// isOpen reports whether an idle connection has neither ended nor received anything.
func (s socket) isOpen() (open bool) {
	if raw, err := s.SyscallConn(); err == nil {
		raw.Control(func(descriptor uintptr) {
			_, _, err := syscall.Recvfrom(int(descriptor), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
			open = err == syscall.EAGAIN
		})
	}
	return open
}

// reserveDescriptors grows the kernel's table of open files now. Each later growth would stall the schedule.
func reserveDescriptors(count int) {
	if syscall.Dup3(syscall.Stderr, count, 0) == nil {
		syscall.Close(count)
	}
}

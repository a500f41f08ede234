package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
)

// A connection that was idle for longer is checked before use, as client libraries do.
const trustedIdleTime = 100 * time.Millisecond

var errConnection = errors.New("connection failed")

// refusal is an error reply, after which the connection stays usable.
type refusal string

func (r refusal) Error() string { return string(r) }

// exchange sends one request on a connection, and reads its replies.
type exchange func(*connection) error

type connection struct {
	net.Conn
	socket    socket
	reader    *bufio.Reader
	idleSince time.Time
}

// pool reuses the connection that was used last, or opens one to a random address.
type pool struct {
	addresses []netip.AddrPort
	tls       *tls.Config
	login     exchange
	readers   sync.Pool
	lock      sync.Mutex
	idle      []*connection
}

func newPool(s settings) *pool {
	reserveDescriptors(s.Connections + 100)
	p := &pool{login: newLogin(s)}
	for _, address := range s.Addresses {
		p.addresses = append(p.addresses, netip.MustParseAddrPort(address))
	}
	readBytes := 1 << 10
	if s.Workload == "mget" {
		readBytes = 32 << 10
	}
	p.readers.New = func() any { return bufio.NewReaderSize(nil, readBytes) }
	if s.Certificate != "" {
		pem, err := os.ReadFile(s.Certificate)
		if err != nil {
			log.Fatal(err)
		}
		// X25519 is the cheapest key exchange for the generator.
		p.tls = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1", CurvePreferences: []tls.CurveID{tls.X25519}}
		p.tls.RootCAs.AppendCertsFromPEM(pem)
	}
	return p
}

func (p *pool) requests(newExchange func() exchange) func() attempt {
	return func() attempt {
		send := newExchange()
		return func(deadline time.Time) error {
			err := p.run(send, deadline)
			if _, isRefusal := err.(refusal); err == nil || isRefusal {
				return err
			}
			if !time.Now().Before(deadline) {
				return errTimeout
			}
			return errConnection
		}
	}
}

func (p *pool) run(send exchange, deadline time.Time) (err error) {
	c := p.takeIdle()
	if c == nil {
		if c, err = p.connect(deadline); err != nil {
			return err
		}
	}
	c.SetDeadline(deadline)
	err = send(c)
	if _, isRefusal := err.(refusal); err != nil && !isRefusal {
		p.close(c)
		return err
	}
	c.idleSince = time.Now()
	if _, isRefusal := err.(refusal); isRefusal {
		c.idleSince = time.Time{} // The server may close the connection after its error.
	}
	p.lock.Lock()
	defer p.lock.Unlock()
	p.idle = append(p.idle, c)
	return err
}

func (p *pool) takeIdle() *connection {
	p.lock.Lock()
	defer p.lock.Unlock()
	for len(p.idle) > 0 {
		c := p.idle[len(p.idle)-1]
		p.idle = p.idle[:len(p.idle)-1]
		if time.Since(c.idleSince) < trustedIdleTime || c.socket.isOpen() {
			return c
		}
		p.close(c)
	}
	return nil
}

func (p *pool) connect(deadline time.Time) (*connection, error) {
	socket, err := dial(p.addresses[rand.IntN(len(p.addresses))])
	if err != nil {
		return nil, err
	}
	c := &connection{Conn: socket, socket: socket, reader: p.readers.Get().(*bufio.Reader)}
	c.reader.Reset(socket)
	if p.tls == nil && p.login == nil {
		return c, nil
	}
	c.SetDeadline(deadline)
	if p.tls != nil {
		secure := tls.Client(socket, p.tls)
		c.Conn = secure
		c.reader.Reset(secure)
		err = secure.Handshake()
	}
	if err == nil && p.login != nil {
		err = p.login(c)
	}
	if err != nil {
		p.close(c)
		return nil, err
	}
	return c, nil
}

// close sends no TLS alert, like redis-py and urllib3.
func (p *pool) close(c *connection) {
	c.socket.Close()
	p.readers.Put(c.reader)
}

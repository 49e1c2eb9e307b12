package tlsserve

import (
	"fmt"
	"os"
	"sync"
)

// Clients has the open connections whose clients have shown a certificate. Handshakes refuse a revoked
// certificate, but a connection may last for months. The zero value is usable.
type Clients struct {
	mu    sync.Mutex
	conns map[*Conn]struct{} // guarded by mu
}

func (c *Clients) add(conn *Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn.closed {
		return
	}
	if c.conns == nil {
		c.conns = make(map[*Conn]struct{})
	}
	c.conns[conn] = struct{}{}
}

func (c *Clients) remove(conn *Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	conn.closed = true
	delete(c.conns, conn)
}

// CloseRevoked closes the connections whose certificates are in a file of revoked ones, and reports each. If
// the file cannot be read, all connections stay open: it may be about to be replaced.
func (c *Clients) CloseRevoked(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	revoked, err := ParseCRLs(text, nil)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	for _, conn := range c.open() {
		for _, cert := range conn.ConnectionState().PeerCertificates {
			if revoked[string(cert.SerialNumber.Bytes())] {
				conn.refused(conn.RemoteAddr(), fmt.Errorf("certificate %x was revoked", cert.SerialNumber))
				_ = conn.raw.Close() // does not wait for the client, unlike conn.Close
				break
			}
		}
	}
	return nil
}

func (c *Clients) open() []*Conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]*Conn, 0, len(c.conns))
	for conn := range c.conns {
		all = append(all, conn)
	}
	return all
}

package sendbuf

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/sys/rawio"
	"go.uber.org/zap"
	"golang.org/x/net/http2"
)

const (
	mib       = 1 << 20
	testLimit = 160 * mib // half of it is the share of Responses
)

// fakeSocket discards what is written to it.
type fakeSocket struct {
	net.Conn
	closed chan struct{}
}

func (s fakeSocket) Write(b []byte) (int, error) { return len(b), nil }
func (s fakeSocket) RemoteAddr() net.Addr        { return requestAddr("127.0.0.1:1") }
func (s fakeSocket) LocalAddr() net.Addr         { return nil }
func (s fakeSocket) Close() error {
	close(s.closed)
	return nil
}

func newTestTracker(b *budget.Broker) *Tracker {
	return NewTracker(b, zap.NewNop(), func(any) bool { return false }, func(context.Context) string { return "" })
}

// withRelief runs f in virtual time, with a tracker whose Relieve is running.
func withRelief(t *testing.T, f func(t *testing.T, u *Tracker)) {
	synctest.Test(t, func(t *testing.T) {
		u := newTestTracker(budget.New(testLimit))
		go u.Relieve(t.Context())
		f(t, u)
	})
}

// unread returns n connections of a user, each with an unread response.
func unread(u *Tracker, n int, user string, class budget.Class, bytes int64) (conns []*clientConn) {
	for range n {
		c := &clientConn{Conn: fakeSocket{closed: make(chan struct{})}, u: u, user: user}
		h := &held{class: class, grant: u.budget.Hold(class, budget.Flow{}, bytes)}
		h.attach(c)
		conns = append(conns, c)
	}
	return conns
}

func countClosed(conns []*clientConn) (n int) {
	for _, c := range conns {
		select {
		case <-c.Conn.(fakeSocket).closed:
			n++
		default:
		}
	}
	return n
}

func TestRelieveClosesWhatIsNeeded(t *testing.T) {
	withRelief(t, func(t *testing.T, u *Tracker) {
		many := unread(u, 240, "many", budget.Responses, mib/4)
		one := unread(u, 1, "one", budget.Responses, 20*mib)
		unrelated := unread(u, 1, "many", budget.Backups, 10*mib)
		time.Sleep(time.Minute)
		if n := countClosed(many) + countClosed(one); n > 0 {
			t.Fatalf("%d connections were closed while nobody was waiting", n)
		}
		if _, err := u.budget.Take(t.Context(), budget.Responses, budget.Flow{}, 5*mib); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if got := [...]int{countClosed(many), countClosed(one), countClosed(unrelated)}; got != [...]int{20, 0, 0} {
			t.Errorf("closed %v connections, want only 20 of the user with the most", got)
		}
	})
}

// A request outwaits stalled clients, unless its own deadline is too near. Status then names their user.
func TestRequestWaitsForStalledClients(t *testing.T) {
	withRelief(t, func(t *testing.T, u *Tracker) {
		unread(u, 80, "tenant", budget.Responses, mib)
		begun := time.Now()
		if err := u.budget.Shortage(); err != nil {
			t.Errorf("before any refusal: %v", err)
		}
		hurried, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()
		if _, err := u.budget.Take(hurried, budget.Responses, budget.Flow{}, mib); err == nil || hurried.Err() != nil {
			t.Errorf("got %v, want a refusal before the deadline", err)
		}
		if err := u.budget.Shortage(); err == nil || !strings.Contains(err.Error(), `user "tenant" had 80 MiB`) {
			t.Errorf("after a refusal: %v", err)
		}
		if _, err := u.budget.Take(t.Context(), budget.Responses, budget.Flow{}, mib); err != nil {
			t.Error(err)
		}
		if took := time.Since(begun); took < StalledAfter {
			t.Errorf("a connection was closed after %v", took)
		}
		time.Sleep(time.Minute)
		if err := u.budget.Shortage(); err != nil {
			t.Errorf("a minute later: %v", err)
		}
	})
}

func TestRelieveSparesLiveConnections(t *testing.T) {
	withRelief(t, func(t *testing.T, u *Tracker) {
		conns := unread(u, 3, "", budget.Responses, 40*mib)
		slow, pinging, loopback := conns[0], conns[1], conns[2]
		loopback.loopback = true
		for range 10 {
			_ = http2.NewFramer(slow, nil).WriteData(3, false, []byte("a byte of any stream"))
			_ = http2.NewFramer(pinging, nil).WritePing(true, [8]byte{})
			begun := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), StalledAfter*9/10)
			_, _ = u.budget.Take(ctx, budget.Responses, budget.Flow{}, 10*mib)
			cancel()
			time.Sleep(StalledAfter*9/10 - time.Since(begun))
		}
		if got := [...]int{countClosed(conns[:1]), countClosed(conns[1:2]), countClosed(conns[2:])}; got != [...]int{0, 1, 0} {
			t.Errorf("closed %v, want only the connection that takes nothing but pings", got)
		}
	})
}

// Some requests cannot wait. They too need stalled clients to be disconnected.
func TestRelieveWithoutWaitingRequests(t *testing.T) {
	withRelief(t, func(t *testing.T, u *Tracker) {
		lists := unread(u, 2, "", budget.Lists, 55*mib)
		time.Sleep(2 * StalledAfter)
		if g := u.budget.Hold(budget.Lists, budget.Flow{}, 0); g.More(20 * mib) {
			t.Fatal("there is memory for another list")
		}
		time.Sleep(time.Second)
		if n := countClosed(lists); n != 1 {
			t.Errorf("for a failed list, closed %d lists, want 1", n)
		}
	})
}

// A watch is ended for other requests only if they still wait after the buffers of watchers could be evicted.
func TestWatchOutlastsBriefShortage(t *testing.T) {
	withRelief(t, func(t *testing.T, u *Tracker) {
		watches := unread(u, 1, "", budget.Watches, 60*mib)
		time.Sleep(2 * StalledAfter)
		for _, evicted := range []bool{true, false} {
			const buffers = 40 * mib
			u.budget.Count(budget.Watches, buffers)
			if evicted {
				time.AfterFunc(time.Second, func() { u.budget.Count(budget.Watches, -buffers) })
			}
			g, err := u.budget.Take(t.Context(), budget.Lists, budget.Flow{}, 30*mib)
			if ended := countClosed(watches) > 0; err != nil || ended == evicted {
				t.Errorf("buffers evicted: %v, watch ended: %v, list: %v", evicted, ended, err)
			}
			g.Done()
			time.Sleep(time.Minute)
		}
	})
}

// TestFrameScanner cuts random frames at random places.
func TestFrameScanner(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var wire bytes.Buffer
	var isData []bool
	for range 300 {
		kind, payload := http2.FrameType(rng.IntN(3)), make([]byte, rng.IntN(2)*rng.IntN(70_000))
		_ = http2.NewFramer(&wire, nil).WriteRawFrame(kind, 0, 1, payload)
		isData = append(isData, make([]bool, frameHeaderBytes)...)
		for range payload {
			isData = append(isData, kind == http2.FrameData)
		}
	}
	var s frameScanner
	for wire.Len() > 0 {
		piece := wire.Next(1 + rng.IntN(1<<rng.IntN(16)))
		want := false
		for _, data := range isData[:len(piece)] {
			want = want || data
		}
		isData = isData[len(piece):]
		if got := s.hasData(piece, func(uint32, int64) {}); got != want {
			t.Fatalf("%d bytes before the end: got %v, want %v", wire.Len(), got, want)
		}
	}
}

// socketAddr is a local address that has its connection, like that of package connlimit.
type socketAddr struct {
	net.Addr
	socket net.Conn
}

func (a socketAddr) NetConn() net.Conn { return a.socket }

type addressedSocket struct{ net.Conn }

func (s addressedSocket) LocalAddr() net.Addr { return socketAddr{socket: s.Conn} }

// A client that drains a full socket shows progress, although the write stays blocked.
func TestProgressDuringBlockedWrite(t *testing.T) {
	testDrainingSocket(t, (*clientConn).beginWrite)
}

// So does one that drains a completed write, while flow control holds back the next.
func TestProgressAfterCompletedWrite(t *testing.T) {
	testDrainingSocket(t, func(c *clientConn) { c.endWrite([]byte("a response"), false) })
}

// testDrainingSocket fills a socket, and has write tell its connection about that.
func testDrainingSocket(t *testing.T, write func(*clientConn)) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	socket, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	c := &clientConn{Conn: addressedSocket{socket}}
	_ = socket.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
	written, _ := socket.Write(make([]byte, 64*mib))
	if rawio.SendQueue(socket) == 0 {
		t.Skip("this system does not report a socket's send queue")
	}
	write(c)
	c.took = time.Time{}
	c.pollSocket()
	if c.silence() < time.Hour {
		t.Error("the client has read nothing, but counts as alive")
	}
	if _, err := io.CopyN(io.Discard, client, int64(written)); err != nil {
		t.Fatal(err)
	}
	c.pollSocket()
	if c.silence() > time.Hour {
		t.Error("the client has read, but counts as stalled")
	}
}

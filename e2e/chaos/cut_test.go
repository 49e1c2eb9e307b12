package chaos

import (
	"context"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/client"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// proxy passes the connections of clients on to a node, until a test cuts them.
type proxy struct {
	net.Listener
	to    string
	wg    sync.WaitGroup
	mu    sync.Mutex
	conns map[net.Conn]struct{} // guarded by mu: both ends of each; nil: the proxy is closed
}

func newProxy(t *testing.T, url string) *proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{Listener: l, to: strings.TrimPrefix(url, "http://"), conns: map[net.Conn]struct{}{}}
	p.wg.Go(func() {
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			p.wg.Go(func() { p.pass(from) })
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		p.cut(true)
		p.wg.Wait()
	})
	return p
}

func (p *proxy) pass(from net.Conn) {
	defer func() { _ = from.Close() }()
	to, err := net.Dial("tcp", p.to)
	if err != nil {
		return
	}
	defer func() { _ = to.Close() }()
	p.mu.Lock()
	if p.conns == nil {
		p.mu.Unlock()
		return
	}
	p.conns[from], p.conns[to] = struct{}{}, struct{}{}
	p.mu.Unlock()
	var back sync.WaitGroup
	back.Go(func() {
		_, _ = io.Copy(from, to)
		_ = from.Close()
	})
	_, _ = io.Copy(to, from)
	_ = to.Close()
	back.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, from)
	delete(p.conns, to)
}

// cut closes all connections, and for good if that is wanted. It returns how many there were.
func (p *proxy) cut(forGood bool) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.conns) / 2
	for c := range p.conns {
		_ = c.Close()
	}
	if forGood {
		p.conns = nil
	}
	return n
}

// TestCutConnections cuts the connections of clients with the options of package client. Calls that shared a
// stream lose their answers then. None may be executed twice, and none may be lost that was acknowledged.
//
//longtest:search -chaos.duration=30s
func TestCutConnections(t *testing.T) {
	longtest.Skip(t)
	seed := begin(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	c := startClusterAt(t, splits)
	var proxies []*proxy
	var endpoints []string
	for _, n := range c.Nodes {
		p := newProxy(t, n.Client)
		proxies, endpoints = append(proxies, p), append(endpoints, "http://"+p.Addr().String())
	}
	rec := history.NewRecorder(nil)
	cl := newClients(rec)
	cl.options = client.Options()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	const shared = 4 // clients that share streams
	for i := 0; i < *workers; i += shared {
		if err := cl.share(ctx, endpoints, i, shared, seed); err != nil {
			t.Fatal(err)
		}
	}
	cuts := 0
	for begun := time.Now(); time.Since(begun) < *duration; {
		time.Sleep(time.Duration(20+rng.IntN(400)) * time.Millisecond)
		cuts += proxies[rng.IntN(len(proxies))].cut(false)
	}
	stop()
	cl.wg.Wait()
	finalReads(t, c, rec)
	ops, _ := rec.Finish()
	for _, v := range history.Check(ops) {
		t.Error(v)
	}
	outcomes := map[history.Outcome]int{}
	for i := range ops {
		outcomes[ops[i].Outcome]++
	}
	carried := metric(t, c,
		`grpc_server_started_total{grpc_method="Carry",grpc_service="pontoon.Calls",grpc_type="bidi_stream"}`)
	t.Logf("%d connections were cut, with %.0f streams; %d operations acknowledged, %d failed, %d unknown",
		cuts, carried, outcomes[history.OK], outcomes[history.Failed], outcomes[history.Unknown])
	for text, n := range cl.mu.errors {
		t.Logf("%6d × %s", n, text)
	}
	if carried == 0 || outcomes[history.OK] == 0 || outcomes[history.Unknown] == 0 {
		t.Error("the run proves nothing")
	}
}

package library

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

// patience bounds every wait for something that must happen.
const patience = 3 * time.Minute

type process struct {
	config serverConfig
	binary string // "" for this one
	cmd    *exec.Cmd
	log    strings.Builder
	client atomic.Pointer[rpc.Client]
	addr   atomic.Pointer[string] // nil while it is down
	side   atomic.Int32           // only nodes on the same side can communicate
}

type cluster struct {
	*testing.T
	nodes   map[fsm.NodeID]*process
	proxies sync.WaitGroup
}

func newCluster(t *testing.T, nodes fsm.NodeID, ownStore bool) *cluster {
	c := &cluster{T: t, nodes: map[fsm.NodeID]*process{}}
	t.Cleanup(c.proxies.Wait)
	for id := fsm.NodeID(1); id <= nodes; id++ {
		c.nodes[id] = &process{config: serverConfig{id, t.TempDir(), map[fsm.NodeID]string{}, ownStore}}
	}
	for id, p := range c.nodes {
		for peer, to := range c.nodes {
			p.config.Peers[peer] = c.proxy(p, to)
		}
		t.Cleanup(func() {
			c.kill(id)
			if log := p.log.String(); t.Failed() || strings.Contains(log, "\tERROR\t") {
				t.Errorf("log of node %d:\n%s", id, log)
			}
		})
		c.start(id)
	}
	return c
}

func (c *cluster) start(id fsm.NodeID) {
	p := c.nodes[id]
	p.cmd = exec.Command(cmp.Or(p.binary, must(os.Executable())))
	p.cmd.Env, p.cmd.Stderr = append(os.Environ(), serverEnv+"="+string(must(json.Marshal(p.config)))), &p.log
	conn := pipes{must(p.cmd.StdoutPipe()), must(p.cmd.StdinPipe())}
	must(0, p.cmd.Start())
	p.client.Store(rpc.NewClient(conn))
	r := c.call(id, Request{Op: "addr"})
	if r.Err != "" {
		c.Fatalf("node %d failed to start: %s", id, r.Err)
	}
	p.addr.Store(&r.Addr)
}

func (c *cluster) kill(id fsm.NodeID) {
	p := c.nodes[id]
	p.addr.Store(nil)
	_ = p.cmd.Process.Kill()
	if err := p.cmd.Wait(); p.cmd.ProcessState.Exited() {
		c.Errorf("node %d exited by itself: %v", id, err)
	}
}

// proxy forwards connections between two nodes. A partition delays their data, as it does with TCP.
func (c *cluster) proxy(from, to *process) string {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	c.Cleanup(func() { l.Close() })
	forward := func(dst io.WriteCloser, src io.Reader) {
		defer dst.Close()
		for buf := make([]byte, 64<<10); ; {
			n, err := src.Read(buf)
			for from.side.Load() != to.side.Load() && c.Context().Err() == nil {
				time.Sleep(20 * time.Millisecond)
			}
			if _, writeErr := dst.Write(buf[:n]); err != nil || writeErr != nil {
				return
			}
		}
	}
	c.proxies.Go(func() {
		for in, err := l.Accept(); err == nil; in, err = l.Accept() {
			if addr := to.addr.Load(); addr != nil {
				if out, err := net.Dial("tcp", *addr); err == nil {
					c.proxies.Go(func() { forward(out, in) })
					c.proxies.Go(func() { forward(in, out) })
					continue
				}
			}
			in.Close()
		}
	})
	return l.Addr().String()
}

func (c *cluster) call(id fsm.NodeID, q Request) (r Response) {
	q.Timeout = cmp.Or(q.Timeout, patience)
	if err := c.nodes[id].client.Load().Call("Server.Do", q, &r); err != nil {
		return Response{Err: err.Error(), Unknown: !errors.Is(err, rpc.ErrShutdown)}
	}
	return r
}

// try offers a request to the nodes in random order, so that deposed leaders get their share.
func (c *cluster) try(q Request) (r Response) {
	errs := ""
	for _, i := range rand.Perm(len(c.nodes)) {
		if r = c.call(fsm.NodeID(i+1), q); r.Err == "" || r.Unknown && q.Op == "increment" {
			return r
		}
		errs += "\n" + r.Err
	}
	return Response{Err: errs}
}

// do repeats a request until it succeeds.
func (c *cluster) do(q Request) (r Response) {
	for end := time.Now().Add(patience); !c.Failed(); time.Sleep(50 * time.Millisecond) {
		if r = c.try(q); r.Err == "" {
			break
		} else if time.Now().After(end) {
			c.Errorf("%+v: %s", q, r.Err)
		}
	}
	return r
}

func (c *cluster) create(g fsm.GroupID, members ...fsm.NodeID) {
	for _, id := range members {
		if r := c.call(id, Request{Op: "create", Group: g, Members: members}); r.Err != "" {
			c.Error(r.Err)
		}
	}
}

// compareReplicas makes each voter of a group the leader, and checks that all serve the same state.
func (c *cluster) compareReplicas(g fsm.GroupID) Response {
	want := c.do(Request{Op: "read", Group: g})
	for _, id := range want.Status.Voters {
		for got := want; got.Status.Leader != id && !c.Failed(); {
			c.do(Request{Op: "transfer", Group: g, Node: id})
			if got = c.do(Request{Op: "read", Group: g}); got.State != want.State {
				c.Errorf("group %d: node %d has %+v, want %+v", g, id, got.State, want.State)
			}
		}
	}
	return want
}

// eachGroup calls f for groups 1 to n, several at a time.
func eachGroup(n fsm.GroupID, f func(fsm.GroupID)) {
	const workers = 32
	var wg sync.WaitGroup
	for w := range fsm.GroupID(workers) {
		wg.Go(func() {
			for g := w + 1; g <= n; g += workers {
				f(g)
			}
		})
	}
	wg.Wait()
}

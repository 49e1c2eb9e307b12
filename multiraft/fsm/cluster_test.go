package fsm

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A journal appends each command to its state, without trailing zeros, so that large commands cause small checkpoints.
type journal struct {
	node   *testNode
	state  atomic.Value
	closed atomic.Bool
	index  atomic.Uint64 // of the last command since Restore
}

func padded(command string, size int) string { return command + string(make([]byte, size)) }

func (j *journal) String() string { s, _ := j.state.Load().(string); return s }

func (j *journal) Apply(command []byte) any {
	n := 0
	for n < len(command) && command[n] != 0 {
		n++
	}
	j.state.Store(j.String() + string(command[:n]))
	return j.String()
}

func (j *journal) ApplyAt(index uint64, command []byte) (any, error) {
	if j.node.failApply.Swap(false) {
		return nil, io.ErrShortWrite
	}
	if last := j.index.Swap(index); index <= last && last != 0 {
		j.node.c.Errorf("command %d follows command %d", index, last)
	}
	return j.Apply(command), nil
}

func (j *journal) Snapshot(w io.Writer) error {
	if hook := j.node.onSnapshot.Swap(nil); hook != nil {
		if err := (*hook)(w); err != nil {
			return err
		}
	}
	_, err := io.WriteString(w, j.String())
	return err
}

func (j *journal) Restore(r io.Reader) error {
	if hook := j.node.onRestore.Swap(nil); hook != nil {
		if err := (*hook)(); err != nil {
			return err
		}
	}
	b, err := io.ReadAll(r)
	j.state.Store(string(b))
	return err
}

func (j *journal) Close() error { j.closed.Store(true); return nil }

const unknownGroup = 99

type testNode struct {
	*Node
	c          *cluster
	id         NodeID
	fs         *storagetest.CrashFS
	machines   sync.Map                              // GroupID to the latest *journal
	onSnapshot atomic.Pointer[func(io.Writer) error] // runs once
	onRestore  atomic.Pointer[func() error]          // runs once
	failApply  atomic.Bool                           // once
	erasures   atomic.Int32
	initial    string                 // the state of a new journal
	logs       *observer.ObservedLogs // since the last start
}

type cluster struct {
	*testing.T
	net   *simnet.Network
	nodes []*testNode // by ID; the first is nil

	unconfirmed bool // see testNode.CreateGroup
}

// simulate runs a test in virtual time. Group 1 is on the given members, and the first one leads it. Without members,
// the test creates its own groups.
func simulate(t *testing.T, nodes int, members []NodeID, test func(c *cluster, n []*testNode)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{T: t, net: simnet.New(simnet.Options{Delay: time.Millisecond}), nodes: []*testNode{nil}}
		defer c.net.Close()
		for id := range NodeID(nodes) {
			n := &testNode{c: c, id: id + 1, fs: storagetest.NewCrashFS(nil)}
			c.ok(n.open())
			defer func() { c.ok(n.Close()) }()
			c.nodes = append(c.nodes, n)
		}
		if members != nil {
			c.create(1, members...)
		}
		test(c, c.nodes)
	})
}

func (n *testNode) open() error {
	core, logs := observer.New(zap.WarnLevel)
	n.logs = logs
	node, err := open(Config{
		ID: n.id, Dir: "data", Logger: zap.New(core),
		OnErase: func(GroupID) { n.erasures.Add(1) },
		Resolve: func(id NodeID) string { return map[bool]string{true: "simulated"}[int(id) < len(n.c.nodes)] },
		NewStateMachine: func(id GroupID) (StateMachine, error) {
			if id == unknownGroup {
				return nil, errors.New("unknown group")
			}
			j := &journal{node: n}
			j.state.Store(n.initial)
			n.machines.Store(id, j)
			return j, nil
		},
	}, n.fs, func(c grpcnet.Config) (network, error) {
		return n.c.net.Join(c.Self, c.Incarnation, simnet.WithDisk(c.DiskID), simnet.WithCheckPeer(c.CheckPeer),
			simnet.WithOnRejected(c.OnRejected), simnet.WithHandshake(c.Handshake)), nil
	})
	if err == nil {
		n.Node = node
	}
	return err
}

// powerCycle restarts the node with the given share of its unsynced writes.
func (n *testNode) powerCycle(percent int, rng *rand.Rand) {
	n.c.net.Crash(ids.NodeID(n.id))
	n.fs = n.fs.Crash(percent, rng)
	n.restart()
}

func (n *testNode) restart() {
	n.c.Helper()
	n.c.ok(n.Close())
	n.c.ok(n.open())
}

func (n *testNode) wipe() {
	n.fs = storagetest.NewCrashFS(nil)
	n.restart()
}

func (n *testNode) logged(text string) bool { return n.logs.FilterMessageSnippet(text).Len() > 0 }

func (n *testNode) propose(command string) error {
	return errOf(n.Propose(n.c.within(10*time.Second), 1, []byte(command)))
}

func (c *cluster) add(node NodeID) {
	c.Helper()
	c.onLeader(func(n *testNode) error { return n.AddReplica(c.within(time.Minute), 1, node) })
}

func (c *cluster) fails(err error, want string) {
	c.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		c.Fatalf("got error %v, want %q", err, want)
	}
}

func (n *testNode) journal(id GroupID) *journal {
	j, _ := n.machines.Load(id)
	return j.(*journal)
}

func (c *cluster) create(id GroupID, members ...NodeID) {
	for _, m := range members {
		c.ok(c.nodes[m].CreateGroup(id, members))
	}
	c.onLeader(func(n *testNode) error { return n.TransferLeader(c.within(time.Minute), id, members[0]) })
}

func (c *cluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.Cleanup(cancel)
	return ctx
}

func (c *cluster) onLeader(try func(*testNode) error) {
	c.Helper()
	errs := make([]error, len(c.nodes))
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for _, n := range c.nodes[1:] {
			if errs[n.id] = try(n); errs[n.id] == nil {
				return
			}
		}
	}
	c.Fatal(errors.Join(errs...))
}

func (c *cluster) write(id GroupID, commands ...string) {
	c.Helper()
	for _, command := range commands {
		c.onLeader(func(n *testNode) error {
			_, err := n.Propose(c.within(time.Minute), id, []byte(command))
			return err
		})
	}
}

func (c *cluster) read(id GroupID) string {
	c.Helper()
	var m StateMachine
	c.onLeader(func(n *testNode) (err error) { m, err = n.ReadBarrier(c.within(time.Minute), id); return err })
	return m.(*journal).String()
}

func (c *cluster) ok(err error) { c.Helper(); c.is(err, nil) }

func (c *cluster) is(err, want error) {
	c.Helper()
	if !errors.Is(err, want) {
		c.Fatalf("got error %v, want %v", err, want)
	}
}

func (c *cluster) equal(got, want any) {
	c.Helper()
	if got != want {
		c.Fatalf("got %.200v, want %.200v", got, want)
	}
}

func errOf[T any](_ T, err error) error { return err }

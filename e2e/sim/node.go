package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/internal/testing/replay"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Node is a machine. It has a disk, a clock, and one process at a time.
type Node struct {
	c        *Cluster
	index    int
	member   int // differs from index in a copy, see newCopy
	id       ids.NodeID
	rate     float64 // of the clock
	clock    *clock.Virtual
	syncs    syncs
	volume   *diskmodel.Disk // see Options.volume
	points   pointFaults
	reads    readFaults
	nextBlob atomic.Pointer[blobFault] // see failNextBlobFile
	promises *promises
	// destroyed is set when the machine is lost permanently. Restart then does nothing.
	destroyed atomic.Bool
	transport atomic.Pointer[simnet.Node] // of the latest process
	sentRaft  atomic.Bool                 // see copyTransport

	mu        sync.Mutex
	fs        *vfs.MemFS    // guarded by mu: the disk; after a crash, what is left of it
	at        site          // guarded by mu
	proc      *process      // guarded by mu: nil while down
	suspended chan struct{} // guarded by mu: not nil while suspended, closed when it resumes
	asleep    time.Time     // guarded by mu: the time at which it was suspended
	// Guarded by mu: the node is being removed from the cluster, which ends its process.
	mayEnd bool
}

// process is one run of a node.
type process struct {
	node  *node.Node
	group replay.Group  // its goroutines
	dead  chan struct{} // closed when it is killed; no message from it arrives after that
	// calls are the requests that the process serves, all under ctx. They end before the node is closed, as
	// in a server.
	calls  sync.WaitGroup
	ctx    context.Context
	cancel context.CancelFunc

	failed chan struct{} // closed when the node reports a fatal error
	err    error         // the fatal error; set before failed is closed
}

// These are the errors of calls to a node that is down.
var (
	// ErrDown: the connection was refused, so the request certainly had no effect.
	ErrDown = status.Error(codes.Unavailable, "sim: connection refused")
	// ErrReset: the process died before it answered.
	ErrReset = status.Error(codes.Unavailable, "sim: connection reset")
)

// boot starts a process on the node's disk. It does not hold the node's lock meanwhile, because virtual time
// has to pass. It stands still while a goroutine waits for a lock.
func (n *Node) boot(mayFail bool) error {
	if n.Up() {
		return errors.New("it is up")
	}
	n.auditRestart()
	p := &process{group: replay.NewGroup(), dead: make(chan struct{}), failed: make(chan struct{})}
	if err := p.start(n.c.config(n)); err != nil {
		return err
	}
	n.mu.Lock()
	n.proc = p
	n.mu.Unlock()
	n.c.wg.Go(func() { n.watch(p, mayFail) })
	return nil
}

func (p *process) start(cfg *node.Config) (err error) {
	outside := p.group.Enter()
	defer outside.Enter()
	if p.node, err = node.New(*cfg); err != nil {
		return err
	}
	if err := p.node.Start(context.Background()); err != nil {
		return errors.Join(err, p.node.Close())
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return nil
}

// watch waits for a failure of a process and reports it.
func (n *Node) watch(p *process, mayFail bool) {
	select {
	case p.err = <-p.node.Err():
		close(p.failed)
		if n.process() == p && !mayFail && !n.mayFailWith(p.err) {
			n.c.t.Errorf("node %d failed: %v", n.index, p.err)
		}
		if n.process() == p && n.c.opt.ExitOnError {
			n.c.Logf("node %d exits: %v", n.index, p.err)
			n.Kill()
		}
	case <-p.dead:
	}
}

// mayFailWith reports whether the test has given the node a reason for a fatal error. Only the disk of a copy may be refused.
func (n *Node) mayFailWith(err error) bool {
	if errors.Is(err, identity.ErrRolledBack) {
		return n.isCopy()
	}
	return n.leaves() || errors.Is(err, errLastingRead)
}

func (n *Node) disk() *vfs.MemFS {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.fs
}

func (n *Node) setDisk(fs *vfs.MemFS) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.fs = fs
}

// leaves reports whether the node is being removed from the cluster, or was removed.
func (n *Node) leaves() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mayEnd
}

// process returns the running process, or nil.
func (n *Node) process() *process {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.proc
}

// Up reports whether the node has a process. The process may be suspended.
func (n *Node) Up() bool { return n.process() != nil }

// Process returns the running node, or nil. Direct calls to it do not pass the gates of KV and the other
// services, which handle suspended and dying nodes.
func (n *Node) Process() *node.Node {
	if p := n.process(); p != nil {
		return p.node
	}
	return nil
}

// run calls f as a part of the node's process, so that f and the goroutines that it starts pause with the node. It
// returns ErrDown if the node is down or suspended.
func (n *Node) run(f func(*node.Node) error) (err error) {
	n.mu.Lock()
	p, suspended := n.proc, n.suspended != nil
	n.mu.Unlock()
	if p == nil || suspended {
		return ErrDown
	}
	p.group.Do(func() { err = f(p.node) })
	return err
}

// close ends the process's requests and then the process.
func (p *process) close() error {
	p.cancel()
	p.calls.Wait()
	return p.node.Close()
}

// take removes the process and marks it dead. No message from it arrives after that.
func (n *Node) take() *process {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.proc
	n.proc = nil
	if p != nil {
		n.points.deaths.Add(1)
		close(p.dead)
		p.group.SetPaused(false) // its goroutines have to end
	}
	return p
}

// Kill ends the process as kill -9 does. The disk keeps what was written, synced or not.
func (n *Node) Kill() { n.crash(vfs.CrashCloneCfg{UnsyncedDataPercent: 100}) }

// PowerOff cuts the machine's power. For each block that was not synced, chance decides whether it is on the
// disk.
func (n *Node) PowerOff() {
	n.c.mu.Lock()
	share := []int{0, 0, 20, 50, 90}[n.c.mu.rng.IntN(5)]
	n.c.mu.Unlock()
	n.crash(vfs.CrashCloneCfg{UnsyncedDataPercent: share})
}

func (n *Node) crash(cfg vfs.CrashCloneCfg) {
	p := n.take()
	if p == nil {
		return
	}
	n.resume() // a machine without power does not sleep
	// Promises that left the process before it was marked dead are on the old disk, which is copied now. What
	// the process does from here on reaches neither the network nor the copy.
	_ = n.transport.Load().Close() // never fails
	n.c.mu.Lock()
	cfg.RNG = rand.New(rand.NewPCG(n.c.mu.rng.Uint64(), 0))
	n.c.mu.Unlock()
	n.mu.Lock()
	n.fs = n.fs.CrashClone(cfg)
	n.mu.Unlock()
	n.c.wg.Go(func() { _ = p.close() })
}

// Stop ends the process cleanly and waits.
func (n *Node) Stop() error {
	p := n.take()
	if p == nil {
		return nil
	}
	n.points.stopped.Store(n.points.deaths.Load())
	return p.close()
}

// Wipe replaces the disk of a node that is down by an empty one. putBack restores the old one.
func (n *Node) Wipe() (putBack func()) {
	old := n.disk()
	n.setDisk(vfs.NewCrashableMem())
	return func() { n.setDisk(old) }
}

// Restart starts the next process on the node's disk. It does not wait until the process serves.
func (n *Node) Restart() {
	if n.destroyed.Load() {
		return
	}
	if err := n.boot(false); err != nil && !n.mayFailWith(err) {
		n.c.t.Errorf("restarting node %d: %v", n.index, err)
	}
}

// RestartToFail starts a process that should fail. It returns the process's error, or nil if it has not
// failed within the given time. The process must still be killed.
func (n *Node) RestartToFail(within time.Duration) error {
	if err := n.boot(true); err != nil {
		return err
	}
	p := n.process()
	select {
	case <-p.failed:
		return p.err
	case <-time.After(within):
		return nil
	}
}

// suspend stops the node's goroutines, clock and clients. See Cluster.Suspend.
func (n *Node) suspend() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.suspended != nil || n.proc == nil {
		return false
	}
	n.suspended, n.asleep = make(chan struct{}), time.Now()
	n.clock.SetRate(0)
	n.proc.group.SetPaused(true)
	return true
}

// resume ends a suspension. The clock jumps to the present.
func (n *Node) resume() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.suspended == nil {
		return false
	}
	n.clock.Jump(time.Duration(float64(time.Since(n.asleep)) * n.rate))
	n.clock.SetRate(n.rate)
	if n.proc != nil {
		n.proc.group.SetPaused(false)
	}
	close(n.suspended)
	n.suspended = nil
	return true
}

// gate waits while the node is suspended, and returns the process that serves then. With enter, it counts one
// more call under way.
func (n *Node) gate(ctx context.Context, enter bool) (*process, error) {
	for {
		n.mu.Lock()
		p, suspended := n.proc, n.suspended
		if enter && p != nil && suspended == nil {
			p.calls.Add(1)
		}
		n.mu.Unlock()
		switch {
		case p == nil:
			return nil, ErrDown
		case suspended == nil:
			return p, nil
		}
		select {
		case <-suspended:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// syncs sets the duration of syncs.
type syncs struct {
	mean  time.Duration
	extra atomic.Int64 // added to each sync, see Cluster.SlowDisk

	mu  sync.Mutex
	rng *rand.Rand // guarded by mu
}

func (s *syncs) wait() {
	if s.mean == 0 && s.extra.Load() == 0 {
		return
	}
	s.mu.Lock()
	d := time.Duration(s.rng.ExpFloat64() * float64(s.mean))
	if s.rng.IntN(50) == 0 {
		d += 30 * s.mean
	}
	s.mu.Unlock()
	time.Sleep(d + time.Duration(s.extra.Load()))
}

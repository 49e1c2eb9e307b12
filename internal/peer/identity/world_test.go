package identity

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
	"go.uber.org/zap"
)

// world has members that do nothing but write to their disks and send votes. Members 1 to 3 are the voters.
type world struct {
	*testing.T
	rng      *rand.Rand
	net      *simnet.Network
	members  []ids.NodeID
	machines []*machine // the originals by ID, after a nil; then the copies
	listed   sync.Map   // the new addresses that the member list has
	relayed  bool       // the transport runs no handshake, as between the ends of a relay
	calls    atomic.Int64
}

// Transport and Wrap stand for package gate, which imports this one. TestMain sets Wrap.
type Transport interface {
	transport.Transport
	Start() error
	Close() error
}

var Wrap func(Transport, *Guard) Transport

func engineOf(e *storage.Engine) Engine { return Engine{e, &e.Progress} }

// counted counts the calls of a transport.
type counted struct {
	*simnet.Node
	calls *atomic.Int64
}

func (c counted) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	c.calls.Add(1)
	c.Node.Go(ctx, to, m, payload, done)
}

// memberList is a set of removed members, whose bits also serve as its index.
type memberList struct{ atomic.Uint64 }

func (l *memberList) remove(id ids.NodeID)       { l.Or(1 << id) }
func (l *memberList) removed(id ids.NodeID) bool { return l.Load()&(1<<id) != 0 }
func (l *memberList) GaveUp(id ids.NodeID) bool  { return l.removed(id) }
func (l *memberList) Index() uint64              { return l.Load() }
func (l *memberList) Encoded() []byte            { return []byte{byte(l.Load())} }
func (l *memberList) Offer(encoded []byte)       { l.Or(uint64(encoded[0])) }

func (m *machine) cluster(p *process) *Cluster {
	w := m.w
	return &Cluster{
		Members: func() []ids.NodeID { return w.members },
		Voters:  func() []ids.NodeID { return w.members[:3] },
		List:    &m.list, Removed: m.list.removed, Separated: m.list.removed,
		Reject:   func(ids.NodeID) error { return rejection.Errorf(rejection.Removed, "removed") },
		Rejected: func(by ids.NodeID, _ error) { p.told.Store(true); p.guard.RejectedBy(by) },
		Name:     func(id ids.NodeID) string { return fmt.Sprint("n", uint64(id)) },
		Lists:    func(_ ids.NodeID, urls []string) bool { _, ok := w.listed.Load(urls[0]); return ok || urls[0] == home },
	}
}

// image has a file system for each engine, so that their WALs survive independently.
type image [2]*storagetest.CrashFS

type machine struct {
	w     *world
	id    ids.NodeID
	disk  image
	site  string   // where it listens
	looks []string // the sites at which it looks for peers
	moved bool     // it advertises a new address
	syncs atomic.Int64
	list  memberList
	*process

	beforeStart func(*Guard) // may be nil
	onCall      func(ids.NodeID)
}

type process struct {
	engines []*storage.Engine
	guard   *Guard
	gate    Transport
	fatal   atomic.Pointer[error]
	told    atomic.Bool  // a peer has rejected it as removed
	votes   atomic.Int64 // those that it has received
	met     atomic.Int64 // calls of OnIncarnation
}

const home = "home"

// simulate runs a test in virtual time, on members that know one another's marks.
func simulate(t *testing.T, seed uint64, members int, test func(w *world, m []*machine)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, rng: rand.New(rand.NewPCG(seed, 0)), machines: []*machine{nil}}
		w.net = simnet.New(simnet.Options{Seed: int64(seed), Delay: time.Millisecond, Jitter: 20 * time.Millisecond})
		for id := range ids.NodeID(members) {
			w.members = append(w.members, id+1)
			w.add(id+1, image{storagetest.NewCrashFS(nil), storagetest.NewCrashFS(nil)}, home)
		}
		defer func() { stop(w.machines[1:]...) }()
		for _, m := range w.machines[1:] {
			start(m)
			m.guard.Enforce()
		}
		settle()
		test(w, slices.Clone(w.machines))
	})
}

func settle() { time.Sleep(5 * time.Second) }

func (w *world) ok(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) add(id ids.NodeID, disk image, site string) *machine {
	m := &machine{w: w, id: id, disk: disk, site: site, looks: []string{home}, onCall: func(ids.NodeID) {}}
	w.machines = append(w.machines, m)
	return m
}

// clone copies a machine to another site.
func (m *machine) clone(moved bool) *machine {
	c := m.w.add(m.id, m.snapshot(100), "drill")
	c.moved = moved
	return c
}

func start(machines ...*machine) {
	for _, m := range machines {
		w, p := m.w, &process{}
		for _, fs := range m.disk {
			e, err := storage.Open(storage.Config{
				Dir: "data", FS: fs, CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
				SyncDelay: func() { m.syncs.Add(1); time.Sleep(5 * time.Millisecond) },
			})
			w.ok(err)
			p.engines = append(p.engines, e)
		}
		cfg := Config{
			Self: m.id, DiskID: uint64(m.id), Engines: []Engine{engineOf(p.engines[0]), engineOf(p.engines[1])},
			Cluster: m.cluster(p), Timeout: time.Second, Logger: zap.NewNop(),
			OnFatal: func(err error) { p.fatal.Store(&err) },
		}
		if m.moved {
			cfg.MovedTo = []string{m.site + ".example"}
		}
		var err error
		p.guard, err = Open(cfg)
		w.ok(err)
		looks := m.looks
		options := []simnet.JoinOption{simnet.WithAddress(m.site, func(ids.NodeID) []string { return looks })}
		if !w.relayed {
			options = append(options, simnet.WithHandshake(p.guard))
		}
		p.gate = Wrap(counted{w.net.Join(m.id, p.guard.process, options...), &w.calls}, p.guard)
		p.gate.HandleRaft(func(ids.NodeID, []*pontoonpb.RaftMessage) { p.votes.Add(1) })
		for _, method := range []transport.Method{transport.MethodNode, transport.MethodRecovery} {
			p.gate.Handle(method, func(from ids.NodeID, _ []byte, reply func([]byte, error)) { m.onCall(from); reply(nil, nil) })
		}
		p.gate.OnIncarnation(func(ids.NodeID, uint64) { p.met.Add(1) })
		if m.beforeStart != nil {
			m.beforeStart(p.guard)
		}
		w.ok(p.gate.Start())
		m.process = p
	}
}

// snapshot copies the disk, with a share of its unsynced writes.
func (m *machine) snapshot(percent int) image {
	return image{m.disk[0].Crash(percent, m.w.rng), m.disk[1].Crash(percent, m.w.rng)}
}

// crash ends the process, if there is one. The disk keeps a share of its unsynced writes.
func (m *machine) crash(percent int) {
	if m.process == nil {
		return
	}
	m.w.ok(m.guard.net.Close())
	m.disk = m.snapshot(percent)
	m.w.ok(errors.Join(m.gate.Close(), m.engines[0].Close(), m.engines[1].Close()))
	m.process = nil
}

func stop(machines ...*machine) {
	for _, m := range machines {
		m.crash(100)
	}
}

func (m *machine) awaitSettled() {
	select {
	case <-m.guard.Settled():
	case <-time.After(time.Minute):
		m.w.Fatalf("n%d is %s", m.id, m.state())
	}
}

func (m *machine) write(engine int) { m.w.ok(m.engines[engine].SetNodeValue("vote", nil)) }

// rollBack stops the machine, and undoes one write of which the running peers have heard.
func (m *machine) rollBack(engine int) {
	old := m.snapshot(100)
	m.write(engine)
	time.Sleep(3 * interval)
	stop(m)
	m.disk[engine] = old[engine]
}

// reaches reports whether a vote gets from one process to another.
func (m *machine) reaches(to *machine) bool {
	before := to.votes.Load()
	m.gate.SendRaft(to.id, []*pontoonpb.RaftMessage{{}})
	time.Sleep(50 * time.Millisecond)
	return to.votes.Load() > before
}

// The states that expect checks.
const (
	active      = "active"
	passive     = "passive"
	refused     = "refused before it could vote"
	refusedLate = "refused after it became active"
)

func (m *machine) state() string {
	m.guard.mu.Lock()
	defer m.guard.mu.Unlock()
	switch fatal := m.fatal.Load(); {
	case fatal == nil && m.guard.active.Load():
		return active
	case fatal == nil:
		return passive
	case !errors.Is(*fatal, ErrRolledBack):
		return (*fatal).Error()
	case last(m.guard.mu.history.Starts).GetProcess() == m.guard.process:
		return refusedLate
	}
	return refused
}

// expect lets the check finish, and compares the state of each machine.
func (w *world) expect(want string, machines ...*machine) {
	w.Helper()
	settle()
	for _, m := range machines {
		if got := m.state(); got != want {
			w.Fatalf("n%d at %s is %s, expected: %s", m.id, m.site, got, want)
		}
	}
}

// expectConnected checks that all these machines can vote for one another.
func (w *world) expectConnected(machines ...*machine) {
	w.Helper()
	w.expect(active, machines...)
	for _, from := range machines {
		for _, to := range machines {
			if from != to && (!from.reaches(to) || !from.gate.Alive(to.id) || from.guard.Conflicts()[to.id] != 0) {
				w.Fatalf("n%d does not work with n%d; conflicts: %v", from.id, to.id, from.guard.Conflicts())
			}
		}
	}
}

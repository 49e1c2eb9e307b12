package fsm

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var seeds = flag.Uint64("fsm.seeds", 5, "seeds of TestRandomFaults and TestRandomBootstrap")

// A history checks that every result is a prefix of the final journal, and extends those that preceded its request.
type history struct {
	*cluster
	rng     *rand.Rand
	clients sync.WaitGroup

	mu           sync.Mutex
	latest       string
	limits       map[string]int // how often each command may be applied
	backup       []byte
	beforeBackup string
}

func eachSeed(t *testing.T, nodes int, test func(h *history, n []*testNode)) {
	for seed := range longtest.Seeds(*seeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			simulate(t, nodes, nil, func(c *cluster, n []*testNode) {
				test(&history{cluster: c, rng: rand.New(rand.NewPCG(seed, 0)), limits: map[string]int{}}, n)
			})
		})
	}
}

func (h *history) acknowledged() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.latest
}

func (h *history) request(n *Node, command string, size int) {
	before := h.acknowledged()
	var result any
	var err error
	if command == "" {
		result, err = n.ReadBarrier(h.within(3*time.Second), 1)
	} else {
		result, err = n.Propose(h.within(3*time.Second), 1, []byte(padded(command, size)))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.limits[command] = 0; err == nil || errors.Is(err, ErrOutcomeUnknown) {
		h.limits[command] = 1
	}
	if got := fmt.Sprint(result); err == nil {
		if strings.HasPrefix(got, h.latest) {
			h.latest = got
		}
		if !strings.HasPrefix(got, before) || !strings.HasPrefix(h.latest, got) || !strings.HasSuffix(got, command) {
			h.Errorf("request %q returned %q after %q", command, got, before)
		}
	}
}

func (h *history) load(nodes []*testNode, step, sizeMax int) {
	for _, n := range nodes {
		node, size := n.Node, h.rng.IntN(sizeMax)
		for _, command := range []string{"", fmt.Sprintf("<%d.%da>", step, n.id), fmt.Sprintf("<%d.%db>", step, n.id)} {
			h.clients.Go(func() { h.request(node, command, size) })
		}
	}
}

func (h *history) takeBackup(ctx context.Context, n *Node) error {
	var b bytes.Buffer
	before := h.acknowledged()
	if err := n.Backup(ctx, 1, &b); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.backup, h.beforeBackup = b.Bytes(), before
	return nil
}

// Nodes 1 to 4 run the group. Nodes 5 and 6 reuse its ID by mistake, and try to draw in one of its members.
func TestRandomFaults(t *testing.T) {
	longtest.Skip(t)
	eachSeed(t, 6, func(h *history, n []*testNode) {
		h.unconfirmed = h.rng.IntN(2) != 0
		h.create(1, three...)
		h.ok(h.takeBackup(h.Context(), n[1].Node))
		nodes, victim := n[1:5], three[h.rng.IntN(3)]
		h.add(victim)
		twin := []NodeID{5, 6, victim}[:2+h.rng.IntN(2)]
		h.ok(errors.Join(n[5].CreateGroup(1, twin), n[6].CreateGroup(1, twin)))
		h.net.SetDropRaft(0.02)
		for step := range 70 {
			h.load(nodes, step, chunkBytes)
			h.injectFault(nodes, victim)
			time.Sleep(time.Millisecond << h.rng.IntN(12))
		}
		h.net.HealAll()
		h.clients.Wait()
		h.ok(errors.Join(n[5].DiscardReplica(1), n[6].DiscardReplica(1)))
		h.equal(n[victim].erasures.Load(), int32(0))
		h.restartStopped(nodes)
		final := h.converge(nodes)

		h.ok(n[5].RestoreGroup(2, []NodeID{5}, bytes.NewReader(h.backup)))
		h.equal(strings.HasPrefix(h.read(2), h.beforeBackup) && strings.HasPrefix(final, h.read(2)), true)
		h.loseQuorum(nodes)
		h.converge(nodes)
	})
}

func (h *history) injectFault(nodes []*testNode, victim NodeID) {
	target, fault := nodes[h.rng.IntN(len(nodes))], h.rng.IntN(14)
	for _, n := range h.nodes[1:] {
		node, member, outsider := n.Node, target.id, !slices.Contains(nodes, n)
		calls := []func(context.Context, GroupID, NodeID) error{
			node.AddReplica, node.AddReplica, node.RemoveReplica, node.TransferLeader,
			func(ctx context.Context, _ GroupID, _ NodeID) error { return h.takeBackup(ctx, node) },
		}
		if outsider {
			member, calls = victim, calls[:4]
			h.clients.Go(func() { _ = n.propose("twin") })
		}
		if fault < len(calls) && (outsider || fault != 2 || member != victim) {
			h.clients.Go(func() { _ = calls[fault](h.within(3*time.Second), 1, member) })
		}
	}
	time.Sleep(time.Duration(h.rng.IntN(4000)) * time.Microsecond)
	switch delay := time.Duration(h.rng.IntN(4000)) * time.Millisecond; fault {
	case 5:
		target.powerCycle(h.rng.IntN(101), h.rng)
	case 6:
		h.net.Isolate(ids.NodeID(target.id))
	case 7, 8:
		h.net.HealAll()
		h.restartStopped(nodes)
	case 9:
		target.onSnapshot.Store(new(func(io.Writer) error { time.Sleep(delay); return io.ErrShortWrite }))
	case 10:
		target.onRestore.Store(new(func() error { time.Sleep(delay); return nil }))
	case 11:
		target.failApply.Store(true)
	}
}

func (h *history) restartStopped(nodes []*testNode) {
	for _, n := range nodes {
		n.failApply.Store(false)
		if time.Sleep(time.Millisecond); errors.Is(errOf(n.Status(1)), ErrStopped) {
			n.restart()
		}
	}
}

// loseQuorum loses two of four voters under load. One of the others has every acknowledged command.
func (h *history) loseQuorum(nodes []*testNode) {
	nodes = slices.Clone(nodes)
	h.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	h.net.SetDropRaft(0.2)
	h.load(nodes, -1, 100)
	time.Sleep(time.Duration(h.rng.IntN(4000)) * time.Microsecond)
	h.ok(errors.Join(nodes[2].Close(), nodes[3].Close()))
	h.clients.Wait()
	h.net.SetDropRaft(0)
	if err := nodes[0].RecoverGroup(h.within(time.Minute), 1); err != nil {
		h.fails(err, "has a newer log")
		nodes[0], nodes[1] = nodes[1], nodes[0]
		h.ok(nodes[0].RecoverGroup(h.within(time.Minute), 1))
	}
	for i, n := range nodes {
		n.powerCycle(h.rng.IntN(101), h.rng)
		h.load(nodes, -2-i, 100)
	}
	time.Sleep(5 * time.Second)
	for _, n := range nodes[1:] {
		h.is(errOf(n.Status(1)), ErrFenced)
		h.ok(n.DiscardReplica(1))
	}
}

// converge makes the nodes voters, checks their journals, and returns the final one.
func (h *history) converge(nodes []*testNode) string {
	h.clients.Wait()
	for _, n := range nodes {
		h.add(n.id)
	}
	h.write(1, "")
	time.Sleep(10 * time.Second)
	final := h.read(1)
	h.equal(h.latest != "" && strings.HasPrefix(final, h.latest) && !strings.Contains(final, "twin"), true)
	for command, limit := range h.limits {
		if count := strings.Count(final, command); command != "" && count > limit {
			h.Errorf("%s was applied %d times, want at most %d", command, count, limit)
		}
	}
	for _, n := range nodes {
		h.equal(n.journal(1).String(), final)
	}
	return final
}

// Founders lose power at any point, and in half of the runs one also loses its replica or its disk.
func TestRandomBootstrap(t *testing.T) {
	longtest.Skip(t)
	eachSeed(t, 3, func(h *history, n []*testNode) {
		lossy, wiped := h.rng.IntN(2) == 0, false
		for step := range 30 {
			switch target, fault := n[1+h.rng.IntN(3)], h.rng.IntN(10); {
			case fault < 4:
				if err := target.CreateGroup(1, three); !lossy {
					h.ok(err)
				}
			case fault < 6 && wiped && target.id == 2: // it may be unable to open
			case fault < 6:
				target.powerCycle(h.rng.IntN(101), h.rng)
			case fault == 6:
				h.net.Isolate(ids.NodeID(target.id))
			case fault < 9 || !lossy:
				h.net.HealAll()
			case target.id == 1:
				n[2].wipe()
				wiped = true
			default:
				_ = n[2].DiscardReplica(1)
			}
			h.load(n[1:], step, 1)
			time.Sleep(time.Millisecond << h.rng.IntN(12))
		}
		h.net.HealAll()
		if h.clients.Wait(); !lossy {
			h.create(1, three...)
			h.load(n[1:], -1, 1)
			h.converge(n[1:])
		}
	})
}

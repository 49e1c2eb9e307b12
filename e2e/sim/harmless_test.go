package sim

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

const harmlessSteps = 5

// TestHarmlessOperations draws operations that neither copy nor roll back a disk, and that leave a majority intact.
// After each, every running member must serve all acknowledged writes. The operator helps only after real moves that too
// few voters can admit, and only as the node's status says. A wrong address for a node that has not moved is harmless too, and
// status must name it.
//
//longtest:quick
//longtest:search -sim.seeds=100
func TestHarmlessOperations(t *testing.T) {
	rounds := 1
	if *seedFlag == 0 && *seedsFlag == 1 {
		rounds = 3
	}
	for range rounds {
		seeds(t, func(t *testing.T, seed uint64) {
			h := &harmlessRun{rng: rand.New(rand.NewPCG(seed, 77)), lastSeen: map[*Node]clusterView{}}
			election, nodes := h.drawElectionTimeout(), oneOf(h.rng, 3, 3, 4, 5)
			h.fleet = newFleet(t, Options{
				Seed: seed, Nodes: nodes, Replicas: 3,
				Configure: func(_ int, cfg *node.Config) { cfg.ElectionTimeout = election },
			})
			h.Logf("%d nodes with an election timeout of %v", h.Size(), election)
			for range harmlessSteps {
				for !oneOf(h.rng, h.restartSome, h.restartSome, h.restartSome, h.mistypeSome, h.mistypeSome,
					h.toggleDown, h.toggleDown, h.addOne, h.removeOne)() {
				}
				h.check()
			}
			if h.down != nil {
				h.toggleDown()
				h.check()
			}
		})
	}
}

// harmlessRun is one seed of TestHarmlessOperations. Its operations return false if they do not apply.
type harmlessRun struct {
	*fleet
	rng      *rand.Rand
	down     *Node                 // the member that stays down for now, if any
	lastSeen map[*Node]clusterView // when each node last stopped
	serial   int                   // makes names and ports unique
}

// clusterView is what a node can know of the cluster.
type clusterView struct {
	voters  []int
	sockets map[int]string
}

func (h *harmlessRun) view() clusterView {
	v := clusterView{h.placementVoters(), map[int]string{}}
	for _, n := range h.staying() {
		v.sockets[n.index] = n.site().socket(n.index)
	}
	return v
}

func (h *harmlessRun) check() {
	h.expectServing(h.running()...)
	h.expectMembers(h.staying()...)
	var wrong []string
	for _, n := range h.running() {
		if url := n.site().mistyped; url != "" {
			wrong = append(wrong, url)
		}
	}
	if len(wrong) > 0 || h.down == nil { // the last report of a node that is down may still be shown
		h.expectUnreached(oneOf(h.rng, h.running()...), wrong...)
	}
	time.Sleep(oneOf(h.rng, 0, 0, time.Second))
}

func (h *harmlessRun) drawElectionTimeout() time.Duration {
	return oneOf[time.Duration](h.rng, 500, 1000, 1000, 2500, 5000) * time.Millisecond
}

// stopSome stops one, several or all running members, and returns them.
func (h *harmlessRun) stopSome() []*Node {
	nodes := h.running()
	h.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	nodes = nodes[:oneOf(h.rng, 1, 1+h.rng.IntN(len(nodes)), len(nodes))]
	h.stop(nodes...)
	return nodes
}

// mistypeSome restarts members with addresses that lead nowhere or to another member, and then breaks all connections.
// The mistakes stay in the flags until a later restart corrects them.
func (h *harmlessRun) mistypeSome() bool {
	for _, n := range h.stopSome() {
		h.serial++
		at := n.site()
		at.port = 3000 + h.serial
		other := oneOf(h.rng, slices.DeleteFunc(h.staying(), func(m *Node) bool { return m == n })...)
		taken := other.site()
		taken.alias = 10 + h.serial
		mistype(n, oneOf(h.rng, fmt.Sprintf("http://n%d.invalid:2380", h.serial), at.url(n.index), taken.url(other.index)))
		h.Restart(n.index)
		time.Sleep(oneOf(h.rng, 0, 0, 50*time.Millisecond, time.Second))
	}
	if h.rng.IntN(3) > 0 { // otherwise the failure interrupts the start
		h.check()
	}
	time.Sleep(time.Duration(h.rng.Int64N(int64(4 * time.Second))))
	h.failNetwork(oneOf(h.rng, 2*time.Second, 7*time.Second))
	return true
}

// restartSome restarts members with changes.
func (h *harmlessRun) restartSome() bool {
	nodes := h.stopSome()
	if len(nodes) > 1 && h.rng.IntN(10) == 0 {
		swapAddresses(nodes[0], nodes[1])
	}
	h.startChanged(nodes...)
	return true
}

// toggleDown stops a member for the next operations, or brings it back.
func (h *harmlessRun) toggleDown() bool {
	if n := h.down; n != nil {
		h.down = nil
		h.startChanged(n)
		h.awaitSettled()
		return true
	}
	h.awaitSettled()
	h.down = oneOf(h.rng, h.running()...)
	h.stop(h.down)
	return oneOf(h.rng, h.restartSome, h.restartSome, h.addOne, h.removeOne)() || h.restartSome()
}

func (h *harmlessRun) addOne() bool {
	if len(h.staying()) == 5 {
		return false
	}
	h.Join()
	h.awaitVoters()
	return true
}

// removeOne removes a member that is up or down. Three running ones remain.
func (h *harmlessRun) removeOne() bool {
	n := oneOf(h.rng, h.staying()...)
	others := slices.DeleteFunc(h.running(), func(m *Node) bool { return m == n })
	if len(others) < 3 {
		return false
	}
	h.mayEnd(n.index)
	h.removeMember(oneOf(h.rng, others...), n.id)
	if n == h.down {
		h.down = nil
	} else {
		h.expectRemoved(n)
	}
	h.awaitVoters()
	return true
}

// awaitVoters waits for the placement group to follow a change of members, so that needsOperator counts the right voters.
func (h *harmlessRun) awaitVoters() {
	if h.down == nil {
		h.awaitSettled()
	} else {
		time.Sleep(noticed) // the group may or may not wait for the node
	}
}

func (h *harmlessRun) stop(nodes ...*Node) {
	view := h.view()
	stop := oneOf(h.rng, h.Kill, h.PowerOff, func(i int) { h.Logf("stop %d", i); h.must(h.Node(i).Stop()) })
	for _, n := range nodes {
		h.lastSeen[n] = view
		stop(n.index)
	}
}

// startChanged makes the same kind of change to all the nodes, or another to each, and starts them.
func (h *harmlessRun) startChanged(nodes ...*Node) {
	change, mixed := h.drawChange(), h.rng.IntN(3) == 0
	for _, n := range nodes {
		h.serial++
		before := n.site()
		if change(n); mixed {
			change = h.drawChange()
		}
		if n.site() != before || h.rng.IntN(2) == 0 {
			mistype(n, "")
		}
	}
	h.updatePeerFlags()
	for _, n := range nodes {
		h.Restart(n.index)
		time.Sleep(oneOf(h.rng, 0, 0, 50*time.Millisecond, time.Second))
	}
	h.followMoveRemedies(slices.DeleteFunc(slices.Clone(nodes), func(n *Node) bool { return !h.needsOperator(n) })...)
}

func (h *harmlessRun) drawChange() func(*Node) {
	election := h.drawElectionTimeout()
	return oneOf(h.rng, func(*Node) {}, respell, respell, relocate, h.changePort, h.moveDirectory,
		func(n *Node) { h.editFlags(n, func(f *machineFlags) { f.name = fmt.Sprint("renamed", h.serial) }) },
		func(n *Node) { h.editFlags(n, func(f *machineFlags) { f.election = election }) })
}

func (h *harmlessRun) changePort(n *Node) {
	at := n.site()
	at.port = 3000 + h.serial
	n.moveTo(at)
}

func (h *harmlessRun) moveDirectory(n *Node) {
	h.editFlags(n, func(f *machineFlags) {
		from := cmp.Or(f.dir, fmt.Sprint("/n", n.index))
		f.dir = fmt.Sprint("/moved", h.serial)
		root, err := n.disk().OpenDir("/")
		h.must(err)
		h.must(errors.Join(n.disk().Rename(from, f.dir), root.Sync(), root.Close()))
	})
}

// needsOperator reports whether a node has really moved, and fewer than half of its voters still run where it last saw
// them. The others could then form a quorum with its original.
func (h *harmlessRun) needsOperator(n *Node) bool {
	view := h.lastSeen[n]
	stayed := func(i int) bool { return h.Node(i).Up() && h.Node(i).site().socket(i) == view.sockets[i] }
	admitting := 0
	for _, i := range view.voters {
		if stayed(i) {
			admitting++
		}
	}
	return !stayed(n.index) && 2*admitting < len(view.voters)
}

package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// fleetTest runs a scripted subtest on a new fleet.
func fleetTest(t *testing.T, name string, opt Options, test func(*fleet)) {
	t.Run(name, func(t *testing.T) { bubble(t, func(t *testing.T) { test(newFleet(t, opt)) }) })
}

// TestMembershipNewSpellings: nodes that still listen where they did need no admission, whatever they advertise.
func TestMembershipNewSpellings(t *testing.T) {
	for name, tc := range map[string]struct{ nodes, down, respelled int }{
		"one": {3, 0, 1}, "all": {3, 0, 3}, "all of four": {4, 0, 4}, "one while one is down": {3, 1, 1}, "all while one is down": {3, 1, 2},
	} {
		fleetTest(t, name, Options{Nodes: tc.nodes}, func(f *fleet) {
			for _, n := range f.all()[:tc.down] {
				f.Kill(n.index)
			}
			for range 3 { // to a name, to another, and back to the IP address
				nodes := f.running()[:tc.respelled]
				for _, n := range nodes {
					respell(n)
				}
				f.updatePeerFlags()
				f.powerCycle(nodes...)
				f.expectServing(f.running()...)
				f.expectMembers(f.all()...)
			}
			f.Heal()
			f.expectServing(f.all()...)
		})
	}
}

// TestMembershipMoves: a real move needs half of the voters, or else the step that the node's status names.
func TestMembershipMoves(t *testing.T) {
	swap := func(f *fleet) { swapAddresses(f.Node(1), f.Node(2)) }
	for name, tc := range map[string]struct {
		nodes, moved int
		admitted     bool
		move         func(*fleet)
	}{
		"one":                   {3, 1, true, func(f *fleet) { relocate(f.Node(1)) }},
		"one while one is down": {3, 1, false, func(f *fleet) { f.Kill(3); relocate(f.Node(1)) }},
		"two of three":          {3, 2, false, func(f *fleet) { relocate(f.Node(1)); relocate(f.Node(2)) }},
		"two of three swap":     {3, 2, false, swap},
		"two of five swap":      {5, 2, true, swap},
		"all, with new member names": {3, 3, false, func(f *fleet) {
			for _, n := range f.all() {
				relocate(n)
				f.editFlags(n, func(flags *machineFlags) { flags.name = fmt.Sprint("renamed", n.index) })
			}
		}},
	} {
		fleetTest(t, name, Options{Nodes: tc.nodes}, func(f *fleet) {
			moved := f.all()[:tc.moved]
			tc.move(f)
			f.updatePeerFlags()
			f.powerCycle(moved...)
			if !tc.admitted {
				f.expectNoWrites(f.running()...)
				f.followMoveRemedies(moved...)
			}
			f.expectServing(f.running()...)
			f.Heal()
			f.expectServing(f.all()...)
			f.expectMembers(f.all()...)
		})
	}
}

// TestMembershipCopyInMinority: node 3 is partitioned. A current copy of node 1 would give it a second quorum, even
// more readily if node 3's flags list the copy's address.
func TestMembershipCopyInMinority(t *testing.T) {
	for name, listed := range map[string]bool{"dials in": false, "is in the flags": true} {
		fleetTest(t, name, Options{}, func(f *fleet) {
			original, minority, at := f.Node(1), f.Node(3), f.newSite()
			f.Kill(3)
			f.setFirewall(func(from int, socket string) bool {
				return (from >= 3) != (socket == at.socket(1) || socket == site{}.socket(3))
			})
			clone := f.newCopy(original, original.image(100), at)
			if listed {
				original.moveTo(at)
				f.updatePeerFlags()
				original.moveTo(site{})
			}
			f.Restart(3)
			clone.Restart()
			f.expectServing(f.all()[:2]...)
			f.expectNoWrites(clone, minority)
			if clone.sentRaft.Load() {
				f.t.Error("the copy has sent Raft messages")
			}
			f.setFirewall(nil)
			f.expectServing(f.all()...)
			f.expectMembers(f.all()...)
		})
	}
}

// TestMembershipDrill: copies of three of five members start behind a firewall, which then fails. With --moved-from,
// they have removed node 4 by then, and still take node 5 for theirs. Their member list is newer than the originals'.
func TestMembershipDrill(t *testing.T) {
	for name, admitted := range map[string]bool{"without moved-from": false, "with moved-from": true} {
		fleetTest(t, name, Options{Nodes: 5, Replicas: 5}, func(f *fleet) {
			time.Sleep(noticed) // the copies of idle nodes are as recent as their originals
			f.setFirewall(func(from int, socket string) bool { return from > 5 && strings.HasPrefix(socket, "10.0.0.") })
			var copies []*Node
			at := f.newSite()
			at.together = true
			for _, n := range f.all()[:3] {
				if admitted {
					at.movedFrom = peerURL(n.index)
				}
				copies = append(copies, f.newCopy(n, n.image(100), at))
			}
			for _, n := range copies {
				n.Restart()
			}
			if admitted {
				f.Eventually(fleetPatience, "the copies serve", copies[0].admitsClients)
				f.removeMember(copies[0], f.Node(4).id)
			} else {
				f.expectNoWrites(copies...)
			}
			f.setFirewall(nil)
			time.Sleep(noticed)
			for _, n := range copies {
				n.Kill()
				n.Restart()
			}
			time.Sleep(noticed)
			f.expectServing(f.all()...)
			for _, n := range copies {
				n.Kill()
			}
			f.powerCycle(f.all()...) // in case they have stored something
			f.expectServing(f.all()...)
			f.expectMembers(f.all()...)
		})
	}
}

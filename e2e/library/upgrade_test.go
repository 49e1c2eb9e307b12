package library

import (
	"errors"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

// TestMixedVersions creates groups and moves replicas during an upgrade from the latest release, and a rollback.
func TestMixedVersions(t *testing.T) {
	source, err := checkout.Export(checkout.Latest, t.TempDir())
	if errors.Is(err, checkout.ErrNoHistory) {
		t.Skip(err)
	}
	released := filepath.Join(must(source, err), "server")
	build := exec.Command("go", "-C", filepath.Join(source, "e2e", "library"), "test", "-vet=off", "-c", "-o", released)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	c := newCluster(t, nodes, false)
	const perRound = 5
	created := fsm.GroupID(perRound)
	eachGroup(created, func(g fsm.GroupID) { c.create(g, 1, 2, 3) }) // these groups have to survive a rollback
	eachGroup(created, func(g fsm.GroupID) { c.compareReplicas(g) })
	counts := make([]uint64, 100)
	for _, upgraded := range []fsm.NodeID{0, 2, 4, 1, nodes} {
		for id, p := range c.nodes {
			c.kill(id)
			p.binary = released
			if id <= upgraded {
				p.binary = ""
			}
			c.start(id)
		}
		eachGroup(perRound, func(g fsm.GroupID) {
			first := fsm.NodeID(g)
			c.create(created+g, 1+first%nodes, 1+(first+1)%nodes, 1+(first+2)%nodes)
		})
		created += perRound
		eachGroup(created, func(g fsm.GroupID) {
			acknowledged := c.do(Request{Op: "increment", Group: g, Bytes: 100 << 10}).State.Count
			c.moveReplica(g)
			if got := c.compareReplicas(g).State.Count; got < acknowledged || acknowledged <= counts[g] {
				t.Errorf("group %d: got the counts %d, %d and %d", g, counts[g], acknowledged, got)
			}
			counts[g] = acknowledged
		})
	}
}

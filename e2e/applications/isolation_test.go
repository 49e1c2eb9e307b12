package applications

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// The empty prefix keeps the lease ranges and the placement group, which both tenants need, off amber's nodes. Amber's
// lost nodes are not replaced, so its recovery needs the fallback.
const tenantRules = `rules:
  - {prefix: /amber/, require: [group=amber], fallback: true}
  - {prefix: /blue/, require: [group=blue]}
  - {prefix: "", forbid: [group=amber]}
`

// TestTenantIsolation destroys the nodes of one tenant under load, and recovers its ranges. The other tenant must be
// served throughout, and lose nothing.
func TestTenantIsolation(t *testing.T) {
	t.Run("quorum", func(t *testing.T) { testTenantIsolation(t, replicas-1) })
	t.Run("all", func(t *testing.T) { testTenantIsolation(t, replicas) })
}

func testTenantIsolation(t *testing.T, lost int) {
	s := startTenantStore(t)
	// Both use the same two nodes, which have none of their ranges. So they share coordinators, queues and feeds.
	gateways := s.Endpoints()[:2]
	amber, blue := newTenant(s, "amber", gateways), newTenant(s, "blue", gateways)
	must(t, amber.api.createConfigMap(t.Context(), "old"))
	saved, err := s.client.Get(t.Context(), "any")
	must(t, err)
	backups := filepath.Join(s.dir, "backups")
	s.operate("backup", "create", backups)
	blue.startLoad()
	amber.startLoad()
	// A dependency on amber's ranges would last only for a moment of each Txn, so a single outage is likely to miss it.
	for range 6 {
		s.whileFrozen(lost, func() {
			blue.bank.awaitContention()
			blue.readPair()
		})
		amber.bank.awaitContention()
	}
	blue.checkServed("during brief outages")
	amber.bank.transfers.takePause()

	// These leases expire during the outage. Amber's cannot be revoked then, which must not hold up blue's.
	amber.putLeased("abandoned", 4*time.Second)
	blue.putLeased("abandoned", 4*time.Second)
	amber.bank.damaged.Store(true)
	s.destroyLast(lost)
	time.Sleep(2 * pauseMax)
	if paused := min(amber.bank.transfers.takePause(), amber.creates.takePause()); paused < pauseMax {
		t.Errorf("amber has paused for only %v, so its ranges are not lost", paused)
	}
	blue.checkServed("during the outage")
	blue.awaitCount("blue's abandoned lease to expire", "abandoned", 0)

	if lost < replicas {
		s.operate("range", "recover", "--yes", "--allow-partial-txns")
		amber.stopLoad()
	} else {
		amber.server.kill()
		s.operate("range", "recover", "--yes", "--recreate-empty")
		amber.stopLoad()
		s.operate("backup", "restore", backups, "--prefix", amber.key(""), "--revision", fmt.Sprint(saved.Header.Revision), "--yes")
		amber.startAPIServer()
	}
	s.await("amber's old object", time.Minute, amber.api.serves(configMapsPath+"/old"))
	amber.awaitCount("amber's abandoned lease to expire", "abandoned", 0)
	s.awaitReplicas("the repair", func(_ string, holders []string) bool { return len(holders) >= replicas })
	amber.startLoad()
	amber.checkData()
	blue.checkServed("during the recovery")
	blue.checkData()
	blue.readPair()
}

// startTenantStore starts three nodes without a tenant, three for blue and three for amber, in this order.
func startTenantStore(t *testing.T) *store {
	var splits []string
	for _, name := range []string{"/amber", "/blue"} {
		splits = slices.Concat(splits, []string{name + "/"}, bankSplits(name+"/bank/"), []string{name + "/registry/m", name + "0"})
	}
	groups, groupOf := []string{"shared", "blue", "amber"}, map[string]string{}
	s := newStore(t, len(groups)*replicas, layout(splits...)...)
	for i, n := range s.Nodes {
		groupOf[n.Name] = groups[i/replicas]
		n.AddFlags("--node-labels", "group="+groupOf[n.Name])
	}
	s.start()
	s.configure("freeMin=0.001")
	s.operate("rule", "set", "--file", s.write("rules.yaml", tenantRules), "--yes")
	s.awaitReplicas("the placement rules", func(start string, holders []string) bool {
		return !slices.ContainsFunc(holders, func(node string) bool {
			return strings.HasPrefix(start, "/amber/") != (groupOf[node] == "amber") ||
				strings.HasPrefix(start, "/blue/") && groupOf[node] != "blue"
		})
	})
	return s
}

// awaitReplicas waits until ok accepts the start key and the nodes of every range, including the system ranges.
func (s *store) awaitReplicas(what string, ok func(start string, holders []string) bool) {
	s.await(what, 3*time.Minute, func(ctx context.Context) error {
		var list struct {
			Ranges []struct {
				ID       int
				FromKey  []byte
				Replicas []struct{ Node string }
			}
		}
		out, err := s.admin(ctx, "range", "list", "-o", "json")
		if err = cmp.Or(err, json.Unmarshal(out, &list)); err != nil {
			return err
		}
		for _, r := range list.Ranges {
			var holders []string
			for _, replica := range r.Replicas {
				holders = append(holders, replica.Node)
			}
			if !ok(string(r.FromKey), holders) {
				return fmt.Errorf("range %d, from %q, is on %v", r.ID, r.FromKey, holders)
			}
		}
		return nil
	})
}

// whileFrozen calls f while the last nodes are suspended.
func (s *store) whileFrozen(count int, f func()) {
	for _, n := range s.Nodes[len(s.Nodes)-count:] {
		n.Pause()
		defer n.Resume()
	}
	f()
}

// destroyLast kills some nodes at the same moment, and deletes their data.
func (s *store) destroyLast(count int) {
	keep := len(s.Nodes) - count
	s.whileFrozen(count, func() {
		for _, n := range s.Nodes[keep:] {
			must(s.t, cmp.Or(n.Kill(), os.RemoveAll(n.Dir)))
		}
	})
	s.Nodes = s.Nodes[:keep]
}

// operate runs a management command, which must succeed, and logs its output.
func (s *store) operate(args ...string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Minute)
	defer cancel()
	out, err := s.admin(ctx, args...)
	must(s.t, err)
	s.t.Logf("%4.0fs: pontoon %s\n%s", time.Since(s.began).Seconds(), strings.Join(args, " "), out)
}

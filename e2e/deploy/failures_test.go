package deploy

import (
	"slices"
	"strings"
	"testing"
)

// failUpgrade returns the output of an upgrade that must fail.
func (c *cluster) failUpgrade(values string, flags ...string) string {
	c.t.Helper()
	out, err := c.run("helm", append([]string{"upgrade", "pontoon", c.chart, "--reuse-values", "--set", values}, flags...)...)
	c.check(expect(err != nil, "the upgrade to %s has succeeded", values))
	c.step("failed to deploy %s", values)
	return out
}

// TestClusterFailedUpgrades: a failed upgrade cannot delete a pool with replicas, and one without them can be corrected.
func TestClusterFailedUpgrades(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.scale(3)
	load := c.startWorkload("/load/")
	const typo = "pools.a.replicaCount=1,pools.a.zone=aa"
	c.failUpgrade(typo, "--rollback-on-failure", "--timeout=10s")
	c.settle(3)

	c.failUpgrade(typo+",pools.b.replicaCount=2", "--wait", "--cleanup-on-fail", "--timeout=30s")
	c.settle(5)
	c.deploy(3, "replicaCount=3") // Helm has forgotten the pool b
	c.api.await("NotFound", "get", "statefulset/pontoon-b")

	c.check(c.apply(typo + ",config.leader-policy=spread"))
	c.deploy(5, "pools.a.zone=a,pools.a.replicaCount=2")

	c.api.must("scale", "statefulset/pontoon", "--replicas=4")
	c.settle(6)
	denial := c.failUpgrade("replicaCount=3")
	c.settle(6)
	c.api.follow(denial)
	c.deploy(5, "replicaCount=3")
	load.finish()
	c.uninstall()
}

// TestClusterPrune moves a cluster into pools as Argo CD does: it applies manifests, and deletes what they lack.
func TestClusterPrune(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.rendered = true
	_, old := c.size(3)
	c.scale(3)
	load := c.startWorkload("/load/")
	c.pools = true
	values, pools := c.size(3)
	c.deploy(6, values+",replicaCount=3")
	before := c.kubelet.nodes()[len(old):]
	c.rejects(values, "would be lost") // the budget would count the old pods as spare
	denial, _ := c.run("kubectl", "delete", "statefulset/pontoon")
	c.check(expect(strings.Contains(denial, "pontoon node decommission "+strings.Join(old, " ")), "got %s", denial))
	c.decommission(pools[0], old...)
	c.eventually(func() error { return c.apply(values) })
	c.api.await("3 healthy, 1 spare", "get", "pdb/pontoon", "-o=jsonpath={.status.currentHealthy} healthy, {.status.disruptionsAllowed} spare")
	c.api.await("deleted", "delete", "statefulset/pontoon")
	c.settle(3)
	c.check(expect(slices.Equal(c.kubelet.nodes(), before), "the pools have restarted"))
	load.finish()
}

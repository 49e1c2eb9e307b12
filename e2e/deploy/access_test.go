package deploy

import (
	"fmt"
	"strings"
	"testing"
)

// addUser gives the user ns-ROLE a role in the namespace.
func (c *controlPlane) addUser(role string) {
	c.must("create", "rolebinding", role, "--clusterrole", role, "--user=ns-"+role)
	c.await("yes", "auth", "can-i", "create", "statefulsets", "--as=ns-"+role)
}

// addDeployer returns an admin of the namespace, who may also manage admission policies.
func (c *controlPlane) addDeployer() string {
	c.must("create", "clusterrole", "policies", "--verb=*", "--resource=validatingadmissionpolicies,validatingadmissionpolicybindings")
	c.must("create", "clusterrole", "volumes", "--verb=get", "--resource=persistentvolumes") // for zones.required
	for _, role := range []string{"policies", "volumes", "view"} {
		c.must("create", "clusterrolebinding", role, "--clusterrole", role, "--user=ns-admin")
	}
	c.addUser("admin")
	return "ns-admin"
}

// TestHelmWithinNamespace: a user who can create neither policies nor Roles is told how to install.
func TestHelmWithinNamespace(t *testing.T) {
	c := startGuards(t)
	if c == nil {
		return
	}
	c.addUser("edit")
	const remedy = "admissionPolicy.enabled=false"
	c.upgrade(remedy, "replicaCount=3", "--kube-as-user=ns-edit")
	c.upgrade(deployed, remedy, "--kube-as-user=ns-edit")
	c.upgrade(deployed, "replicaCount=4", "--kube-as-user=ns-edit")
}

// awaitUnpublished waits until status reports a failure to publish.
func (c *cluster) awaitUnpublished(cause string) {
	c.t.Helper()
	c.eventually(func() error {
		var status any
		err := c.query(&status, "cluster", "status")
		text := fmt.Sprint(status)
		return expect(strings.Contains(text, "failed to tell Kubernetes") && strings.Contains(text, cause), "status: %s, %v", text, err)
	})
}

// TestClusterWithoutEgress: a cluster that has never published joins, drains and scales in, and then changes tools.
func TestClusterWithoutEgress(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.kubelet.noEgress.Store(true)
	deploy := func(pods int, values string) {
		c.check(c.apply(values))
		c.eventually(func() error { return c.rolledOut(pods) })
		c.awaitBudget(1)
	}
	deploy(3, "replicaCount=3")
	c.awaitUnpublished("connection refused")
	deploy(5, "replicaCount=4,pools.a.replicaCount=1")
	deploy(4, "replicaCount=3")
	c.rendered = true
	deploy(5, "pools.a.replicaCount=2")
}

// TestClusterWithoutRole: once there is a list, no pod joins without being on it, until the chart disables it.
func TestClusterWithoutRole(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.scale(3)
	c.api.await("would be lost", "delete", "statefulset/pontoon", "--dry-run=server")
	load := c.startWorkload("/load/")
	c.api.must("delete", "rolebinding/pontoon-nodes")
	c.awaitUnpublished("403")
	c.awaitBudget(1)
	c.api.must("scale", "statefulset/pontoon", "--replicas=5")
	c.eventually(func() error {
		return expect(strings.Contains(c.kubelet.log("pontoon-4"), "status 403"), "pontoon-4 does not wait")
	})
	c.awaitBudget(0)
	c.deploy(5, "replicaCount=5,publishMembers.enabled=false")
	c.awaitBudget(1)
	c.api.await("has not published", "scale", "statefulset/pontoon", "--replicas=3", "--dry-run=server")
	load.finish()
}

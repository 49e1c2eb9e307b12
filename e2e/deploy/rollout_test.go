package deploy

import (
	"fmt"
	"testing"
)

func (c *controlPlane) setReady(pod, status string) {
	c.t.Helper()
	c.await("patched", "patch", "pod", pod, "--subresource=status", "--type=merge", "-p", fmt.Sprintf(
		`{"status":{"phase":"Running","conditions":[{"type":"Ready","status":%q,"lastTransitionTime":"2020-01-01T00:00:00Z"}]}}`, status))
}

func (c *controlPlane) awaitReady(n int) {
	c.t.Helper()
	c.await(fmt.Sprint(n), "get", "statefulset", "pontoon", "-o", "jsonpath={.status.readyReplicas}")
}

// awaitUpdated waits until pontoon-0 to pontoon-2 have these values of the variable V.
func (c *controlPlane) awaitUpdated(want string) {
	c.t.Helper()
	c.await(want, "get", "pods", "-o", `jsonpath={range .items[*]}[{.spec.containers[0].env[?(@.name=="V")].value}]{end}`)
}

// TestRollout: a rollout waits while a pod is down, both before it starts and halfway, and then completes. A
// scale-in is rejected until its node has left the cluster. Nothing holds up the deletion of the namespace.
func TestRollout(t *testing.T) {
	needPrograms(t, "kube-apiserver", "kube-controller-manager", "kubectl")
	image, here := alone(t)
	if !here {
		return
	}
	const denied = "another Pontoon pod is not ready"
	c := startControlPlane(t, image)
	c.must("apply", "-k", manifests+"/base")
	c.setReady("pontoon-0", "False")
	c.setReady("pontoon-1", "True")
	c.setReady("pontoon-2", "True")
	c.awaitReady(2)
	c.await(denied, "delete", "pod", "pontoon-2", "--dry-run=server", asController) // the policy takes effect with a delay
	c.must("delete", "pod", "pontoon-2", "--dry-run=server")                        // outside a rollout, the operator decides

	c.must("set", "env", "statefulset/pontoon", "V=1")
	c.await(`pods "pontoon-2" is forbidden`, "get", "events")
	c.awaitUpdated("[][][]")
	c.await(denied, "delete", "pod", "pontoon-1", "--dry-run=server")

	c.setReady("pontoon-0", "True")
	c.awaitUpdated("[][][1]")
	c.setReady("pontoon-0", "False")
	c.setReady("pontoon-2", "True")
	c.await(`pods "pontoon-1" is forbidden`, "get", "events")
	c.awaitUpdated("[][][1]")

	c.must("delete", "pod", "pontoon-0") // it may need the change to recover
	c.awaitUpdated("[1][][1]")
	c.setReady("pontoon-0", "True")
	c.awaitUpdated("[1][1][1]")

	checkScaleIn(c)

	c.must("scale", "statefulset", "pontoon", "--replicas=0") // a full stop
	c.await("NotFound", "get", "pod", "pontoon-0")

	c.await("would be lost: pontoon-1.", "scale", "statefulset/pontoon", "--replicas=1", "--dry-run=server")
	c.must("scale", "statefulset", "pontoon", "--replicas=3")
	c.setReady("pontoon-0", "True")
	c.must("delete", "namespace", "pontoon", "--timeout=90s")
}

// checkScaleIn starts with three pods, of which pontoon-1 is pending, and removes the last.
func checkScaleIn(c *controlPlane) {
	scale := func(replicas int) []string {
		return []string{"scale", "statefulset/pontoon", fmt.Sprint("--replicas=", replicas), "--dry-run=server"}
	}
	remove := []string{"delete", "statefulset/pontoon", "--dry-run=server"}
	c.await("has not published", remove...)
	denial, _ := c.run("kubectl", scale(2)...)
	c.follow(denial)
	c.await("scaled", scale(2)...)
	c.await("has not published", scale(1)...)

	c.publish("pontoon-0,pontoon-1,pontoon-2")
	c.await("would be lost: pontoon-2.", scale(2)...)
	c.await("would be lost: pontoon-2.", "patch", "statefulset/pontoon", "-p", `{"spec":{"replicas":2}}`)
	c.await("would be lost: pontoon-0 pontoon-1 pontoon-2.", remove...)
	c.await("would be lost", "delete", "--raw=/apis/apps/v1/namespaces/pontoon/statefulsets?dryRun=All")
	c.must(append(remove, "--cascade=orphan")...)

	c.setReady("pontoon-2", "False")
	c.publish("pontoon-0,pontoon-1")
	c.await("would be lost: pontoon-1.", scale(1)...)
	c.must("scale", "statefulset", "pontoon", "--replicas=2")
	c.await("NotFound", "get", "pod", "pontoon-2")
}

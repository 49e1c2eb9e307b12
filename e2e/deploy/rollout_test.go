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
// scale-in is rejected until its node has left the cluster.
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

	checkScaleIn(c, removed, running /* it hangs */, crashed, waiting)
	c.must("scale", "statefulset", "pontoon", "--replicas=2") // pontoon-1 is still down
	c.await("NotFound", "get", "pod", "pontoon-2")

	c.must("scale", "statefulset", "pontoon", "--replicas=0") // a full stop
	c.await("NotFound", "get", "pod", "pontoon-0")

	c.must("set", "env", "statefulset/pontoon", "PONTOON_REMOVED_FILE-") // as with 0.3.0
	c.must("scale", "statefulset", "pontoon", "--replicas=3")
	c.setReady("pontoon-2", "True")
	checkScaleIn(c, running, restarted, waiting, `"ready":true,`+running /* its machine has failed */)
	c.setReady("pontoon-0", "False") // as without quorum
	c.await("while pontoon-0 is not ready", "scale", "statefulset/pontoon", "--replicas=2", "--dry-run=server")
}

// Statuses of a container. setReady dates its changes between the two starts.
const (
	running   = `"state":{"running":{"startedAt":"2019-01-01T00:00:00Z"}}`
	restarted = `"state":{"running":{"startedAt":"2021-01-01T00:00:00Z"}}`
	waiting   = `"state":{"waiting":{}}`
	crashed   = restarted + `,"lastState":{"terminated":{"exitCode":1}}`
	removed   = restarted + `,"lastState":{"terminated":{"exitCode":4}}`
)

// checkScaleIn tries to remove pontoon-2 with several statuses, and leaves it decommissioned.
func checkScaleIn(c *controlPlane, decommissioned string, failures ...string) {
	const denied = "pontoon-2 is still in the cluster"
	scale := func(want string, replicas int) {
		c.t.Helper()
		c.await(want, "scale", "statefulset/pontoon", fmt.Sprint("--replicas=", replicas), "--dry-run=server")
	}
	container := func(status string) {
		c.must("patch", "pod/pontoon-2", "--subresource=status", "--type=merge", "-p",
			`{"status":{"containerStatuses":[{"name":"pontoon",`+status+`}]}}`)
	}
	scale(denied, 2)
	c.await(denied, "patch", "statefulset/pontoon", "-p", `{"spec":{"replicas":2}}`)
	c.setReady("pontoon-2", "False")
	for _, status := range failures {
		container(status)
		scale(denied, 2)
		container(decommissioned)
		scale("scaled", 2)
	}

	scale("pontoon-1 is still in the cluster", 1) // it is pending
	c.must("label", "pod/pontoon-1", "pontoon-decommissioned=true")
	scale("scaled", 1)
}

package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// These tests set the status of pods and the list of members themselves, to reach states that real nodes pass only briefly.

const asController = "--as=system:serviceaccount:kube-system:statefulset-controller"

// startGuards returns nil in the process that only starts the test in its own network.
func startGuards(t *testing.T) *controlPlane {
	needPrograms(t, "helm", "kube-apiserver", "kube-controller-manager", "kubectl")
	image, here := alone(t)
	if !here {
		return nil
	}
	c := startControlPlane(t, image)
	c.must("apply", "-f", manifests+"/base/namespace.yaml")
	return c
}

// helm runs a command whose output must contain a text.
func (c *controlPlane) helm(want string, args ...string) {
	c.t.Helper()
	if out, _ := c.run("helm", args...); !strings.Contains(out, want) {
		c.t.Fatalf("helm %s: no %q in\n%s", strings.Join(args, " "), want, out)
	}
}

const deployed = "STATUS: deployed"

// upgrade installs the chart or changes its values. No hooks run unless the flags say so.
func (c *controlPlane) upgrade(want, values string, flags ...string) {
	c.t.Helper()
	c.helm(want, append([]string{"upgrade", "--install", "pontoon", chart, "--reuse-values", "--no-hooks", "--set", values}, flags...)...)
}

// publish lists the members, as the nodes do.
func (c *controlPlane) publish(members string) {
	c.t.Helper()
	c.must("annotate", "--overwrite", "services", "--selector=pontoon-members=published", "pontoon-members="+members)
}

// follow runs the kubectl command with which a denial ends.
func (c *controlPlane) follow(denial string) {
	c.t.Helper()
	_, command, found := strings.Cut(denial, ": kubectl -n ")
	if !found {
		c.t.Fatalf("no remedy in %s", denial)
	}
	command, _, _ = strings.Cut(command, "\n")
	c.must(strings.Fields("-n " + strings.ReplaceAll(command, "'", ""))...)
}

// bind gives pods volumes in the zone a, and makes them ready.
func (c *controlPlane) bind(pods ...string) {
	c.t.Helper()
	for _, pod := range pods {
		c.setReady(pod, "True")
		file := filepath.Join(c.dir, "volume.yaml")
		if err := os.WriteFile(file, fmt.Appendf(nil, `
apiVersion: v1
kind: PersistentVolume
metadata: {name: %s}
spec: {capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], local: {path: /volume}, claimRef: {namespace: pontoon, name: data-%[1]s},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: [a]}]}]}}}`,
			pod), 0o600); err != nil {
			c.t.Fatal(err)
		}
		c.must("create", "--validate=false", "-f", file)
		c.must("patch", "pvc", "data-"+pod, "-p", fmt.Sprintf(`{"spec":{"volumeName":%q}}`, pod))
		c.must("patch", "pvc", "data-"+pod, "--subresource=status", "-p", `{"status":{"phase":"Bound"}}`)
	}
}

// TestPolicyOrdersPools: pools restart one after another, and none is removed while it has nodes.
func TestPolicyOrdersPools(t *testing.T) {
	c := startGuards(t)
	if c == nil {
		return
	}
	c.upgrade(deployed, "replicaCount=0,pools.a.replicaCount=2,pools.b.replicaCount=1,pools.c.replicaCount=1")
	c.bind("pontoon-a-0", "pontoon-a-1", "pontoon-b-0", "pontoon-c-0")
	c.publish("pontoon-a-0,pontoon-a-1,pontoon-b-0,pontoon-c-0")
	c.await("would be lost: pontoon-c-0.", "scale", "statefulset/pontoon-c", "--replicas=0", "--dry-run=server")
	c.await("would be lost: pontoon-c-0.", "delete", "statefulset/pontoon-c", "--dry-run=server")
	c.upgrade("cannot change pools.a.zone", "pools.a.zone=b")
	c.upgrade("fewer than 3 of the current nodes", "pools.a.replicaCount=0,pools.b.replicaCount=3")
	c.setReady("pontoon-c-0", "False")
	c.publish("pontoon-a-0,pontoon-a-1,pontoon-b-0")
	c.upgrade(deployed, "pools.c.replicaCount=0")
	c.must("delete", "pod", "pontoon-c-0", "--ignore-not-found")

	// The partition holds the first pool at a moment when all pods are ready.
	const partition = `{"spec":{"updateStrategy":{"rollingUpdate":{"partition":%d}}}}`
	c.must("patch", "statefulset/pontoon-a", "-p", fmt.Sprintf(partition, 1))
	c.must("set", "env", "statefulset", "--all", "V=1")
	c.awaitUpdated("[][1][]")
	c.setReady("pontoon-a-1", "True")
	c.await("2", "get", "statefulset/pontoon-a", "-o=jsonpath={.status.readyReplicas}")
	c.await("waiting for the pods of pontoon-a", "delete", "pod", "pontoon-b-0", "--dry-run=server", asController)
	c.must("patch", "statefulset/pontoon-a", "-p", fmt.Sprintf(partition, 0))
	c.awaitUpdated("[1][1][]")
	c.setReady("pontoon-a-0", "True")
	c.awaitUpdated("[1][1][1]")

	// A pod that is down holds up the other pools.
	restart := []string{"delete", "pod", "pontoon-a-0", "--dry-run=server", asController}
	c.must("patch", "statefulset/pontoon-a", "-p", fmt.Sprintf(partition, 2))
	c.must("set", "env", "statefulset/pontoon-a", "V=2")
	c.await("another Pontoon pod is not ready", restart...)
	c.setReady("pontoon-b-0", "True")
	c.await("deleted", restart...)
}

// TestHelmChecks: Helm rejects values that would abandon a volume, and removes what a cleared value had set up.
func TestHelmChecks(t *testing.T) {
	c := startGuards(t)
	if c == nil {
		return
	}
	c.upgrade(deployed, "replicaCount=6,size.disk=1.5Gi,backup.location=s3://b,backup.recipients={age1a}")
	c.bind("pontoon-0", "pontoon-1", "pontoon-2", "pontoon-3", "pontoon-4") // the last pod finds no machine
	c.publish("pontoon-0,pontoon-1,pontoon-2,pontoon-3,pontoon-4")
	for values, want := range map[string]string{
		"fullnameOverride=store": "set fullnameOverride=pontoon",
		"size.disk=2Gi":          "resize its claims",
		"size.storageClass=ssd":  "cannot change size.storageClass",
		"tls.enabled=true":       "cannot change tls.enabled",
		"zones.names={b,c}":      "could not reach its volume in zone a",
		"zones.names={a,b}":      "pending-upgrade",
		"zones.required=true":    "whenUnsatisfiable: ScheduleAnyway",
		"serviceAccountName=x":   `{kind: ServiceAccount, name: "pontoon-nodes"}`,
		"backup.location=":       `"--name=helm","--off"]`,
		"replicaCount=3":         `"--yes","pontoon-3","pontoon-4","--linger`,

		"restore.location=s3://r,restore.replicas=3": "cannot restore onto existing volumes",
	} {
		c.upgrade(want, values, "--dry-run=server", "--no-hooks=false")
	}
	c.upgrade(`"--no-encryption"]`, "backup.every=1m", "--set-json=backup.recipients=[]", "--dry-run=server", "--no-hooks=false")
	c.setReady("pontoon-4", "False")
	c.publish("pontoon-0,pontoon-1,pontoon-2,pontoon-3")
	c.must("patch", "pod/pontoon-4", "--subresource=status", "-p",
		`{"status":{"containerStatuses":[{"name":"pontoon","lastState":{"terminated":{"exitCode":4}}}]}}`)
	c.upgrade("delete pod pontoon-4", "replicaCount=5", "--dry-run=server")
	c.upgrade("pending-upgrade", "config.leader-policy=spread", "--dry-run=server")
	c.upgrade(deployed, "replicaCount=4")
	c.upgrade("would be lost: pontoon-3.", "replicaCount=3")

	c.helm("uninstalled", "uninstall", "pontoon")
	c.must("delete", "pods", "--all")
	c.upgrade("the claims data-pontoon-3 would have no pod", "replicaCount=3")
	c.upgrade("cannot change tls.enabled", "replicaCount=4,tls.enabled=true")
	c.must("patch", "configmap/pontoon-settings", "-p", `{"data":{"backups":null}}`) // nothing runs jobs here
	c.upgrade(deployed, "replicaCount=4")

	c.publish("pontoon-0,pontoon-1,pontoon-2,pontoon-3")
	c.upgrade(deployed, "admissionPolicy.enabled=false", "--no-hooks=false")
	if left := c.must("get", "validatingadmissionpolicies,validatingadmissionpolicybindings", "-o=name"); left != "" {
		t.Errorf("disabling the policies has left %s", left)
	}
	scaleIn := []string{"scale", "statefulset/pontoon", "--replicas=3", "--dry-run=server"}
	c.await("scaled", scaleIn...)

	denial, _ := c.run("helm", "upgrade", "pontoon", chart, "--reuse-values", "--set=admissionPolicy.enabled=true")
	c.follow(denial) // no node has deleted the list

	// The apiserver may have stopped watching StatefulSets now.
	c.upgrade(deployed, "admissionPolicy.enabled=true")
	c.setReady("pontoon-3", "True")
	c.publish("pontoon-0,pontoon-1,pontoon-2,pontoon-3")
	c.await("would be lost", scaleIn...)
	c.await("another Pontoon pod is not ready", "delete", "pod", "pontoon-3", "--dry-run=server", asController)
	for i := range 3 {
		c.setReady(fmt.Sprint("pontoon-", i), "True")
	}
	c.await("deleted", "delete", "pod", "pontoon-3", "--dry-run=server", asController)
}

// TestPolicyKeepsFixedBudget: with pools of one pod, there are never more pods than the budget counts.
func TestPolicyKeepsFixedBudget(t *testing.T) {
	c := startGuards(t)
	if c == nil {
		return
	}
	const pools = "pools.a.replicaCount=1,pools.b.replicaCount=1"
	apply := func(values, template string) []string {
		text, err := helmTemplate(t, chart, "pontoon", "--set", pools+","+values, "--show-only=templates/"+template+".yaml")
		must(t, err)
		file := filepath.Join(t.TempDir(), "rendered.yaml")
		must(t, os.WriteFile(file, []byte(text), 0o600))
		return []string{"apply", "--server-side", "--field-manager=helm", "--force-conflicts", "--dry-run=server", "-f", file}
	}
	c.upgrade(deployed, pools)
	c.await("4", "get", "pdb/pontoon", "-o=jsonpath={.spec.minAvailable}")
	c.await("as spare", "scale", "statefulset/pontoon", "--replicas=4", "--dry-run=server")
	c.await("as spare", "patch", "statefulset/pontoon", "-p", `{"spec":{"replicas":4}}`)

	lower := apply("pools.b.replicaCount=0", "disruption")
	denial, _ := c.run("kubectl", lower...)
	c.follow(denial)
	c.await("serverside-applied", lower...)

	c.publish("pontoon-0,pontoon-1,pontoon-2,pontoon-a-0,pontoon-b-0")
	c.await("would be lost: pontoon-b-0.", lower...)
	c.await("would be lost: pontoon-b-0.", apply("pools.b.replicaCount=0,pools.c.replicaCount=1", "statefulset")...)
	c.must(apply("replicaCount=4,pools.c.replicaCount=1", "statefulset")...)
	c.must(apply("pools.a.replicaCount=2,pools.b.replicaCount=2", "disruption")...)
}

// TestBudgetReplacesThatOfNodes: both kinds of apply remove the minAvailable that a node of 0.5.0 has written.
func TestBudgetReplacesThatOfNodes(t *testing.T) {
	c := startGuards(t)
	if c == nil {
		return
	}
	for _, flags := range [][]string{nil, {"--server-side", "--force-conflicts"}} {
		c.must("create", "pdb", "pontoon", "--selector=app.kubernetes.io/name=pontoon", "--min-available=2", "--field-manager=pontoon")
		c.must(append([]string{"apply", "-k", manifests + "/base"}, flags...)...)
		c.await("[][1]", "get", "pdb/pontoon", "-o=jsonpath=[{.spec.minAvailable}][{.spec.maxUnavailable}]")
		c.must("delete", "pdb/pontoon")
	}
}

// TestPolicyRejectsStaleList: a rollback does not revive a list that lacks the pods that have joined since.
func TestPolicyRejectsStaleList(t *testing.T) {
	c := startGuards(t)
	if c == nil {
		return
	}
	c.upgrade(deployed, "replicaCount=3")
	c.publish("pontoon-0,pontoon-1,pontoon-2")
	c.upgrade(deployed, "replicaCount=5,publishMembers.enabled=false")
	c.await("has not published", "scale", "statefulset/pontoon", "--replicas=3", "--dry-run=server")
	c.helm("may be stale", "rollback", "pontoon", "1")
	c.await("5", "get", "statefulset/pontoon", "-o=jsonpath={.spec.replicas}")
	denial, _ := c.run("kubectl", "label", "--overwrite", "service/pontoon-peers", "pontoon-members=published")
	c.follow(denial)
	c.upgrade(deployed, "replicaCount=5,publishMembers.enabled=true")
}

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
	c.must("annotate", "--overwrite", "services,statefulsets", "--selector=pontoon-members=published", "pontoon-members="+members)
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

	// A member that is down holds up the other pools, and a pod without replicas does not.
	restart := []string{"delete", "pod", "pontoon-a-0", "--dry-run=server", asController}
	c.must("patch", "statefulset/pontoon-a", "-p", fmt.Sprintf(partition, 2))
	c.must("set", "env", "statefulset/pontoon-a", "V=2")
	c.await("another Pontoon pod is not ready", restart...)
	c.publish("pontoon-a-0,pontoon-a-1")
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

	c.upgrade(deployed, "admissionPolicy.enabled=false", "--no-hooks=false")
	if left := c.must("get", "validatingadmissionpolicies,validatingadmissionpolicybindings", "-o=name"); left != "" {
		t.Errorf("disabling the policies has left %s", left)
	}
	scaleIn := []string{"scale", "statefulset/pontoon", "--replicas=3", "--dry-run=server"}
	c.await("scaled", scaleIn...)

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

// TestPolicyKeepsOldDependency: a dependency that 0.3.0 has named after its release is not replaced by an empty cluster.
func TestPolicyKeepsOldDependency(t *testing.T) {
	c := startGuards(t)
	if c == nil {
		return
	}
	write := func(name, text string) string {
		file := filepath.Join(c.dir, name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	rendered := func(chart, template string) string {
		text, err := helmTemplate(t, chart, "shop", "--set=image.tag=0.3.0", "--show-only", template)
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	parent := filepath.Join(c.dir, "shop")
	if err := os.CopyFS(filepath.Join(parent, "charts/pontoon"), os.DirFS(chart)); err != nil {
		t.Fatal(err)
	}
	write("shop/Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0}")
	old := strings.ReplaceAll(rendered(chart, "templates/statefulset.yaml"), "app.kubernetes.io/instance: shop", "")
	c.must("apply", "-f", write("old.yaml", old))
	c.helm("serviceName: shop-peers", "template", "shop", parent, "--dry-run=server", "--take-ownership")

	const remedy = "set its fullnameOverride to shop"
	c.must("apply", "-f", write("policy.yaml", rendered(parent, "charts/pontoon/templates/rename-policy.yaml")))
	c.await(remedy, "delete", "statefulset/shop", "--dry-run=server")
	c.await(remedy, "apply", "-f", write("new.yaml", rendered(parent, "charts/pontoon/templates/statefulset.yaml")))
}
